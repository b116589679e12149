package gateway

import (
	"context"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clientproto"
)

// Directory is one use of a line. Its methods may be called concurrently.
type Directory struct {
	line   *line
	closed sync.Once
}

// use counts a user in, unless the line is at its end.
func (l *line) use() bool {
	l.mu.Lock()
	defer l.unlock()
	if l.stage == leaving || l.err != nil {
		return false
	}
	l.users++
	return true
}

func (l *line) unuse() {
	l.mu.Lock()
	defer l.unlock()
	l.users--
	l.pump()
}

func (l *line) used() bool {
	l.mu.Lock()
	defer l.unlock()
	return l.users > 0
}

func (l *line) owes() (events.DirectoryName, bool) {
	l.mu.Lock()
	defer l.unlock()
	return l.standing.Directory, l.log != nil
}

// untoldEviction returns the one that no user was told of; zero if there is none, or no line.
func (l *line) untoldEviction() eviction {
	if l == nil {
		return eviction{}
	}
	l.mu.Lock()
	defer l.unlock()
	if !l.eviction.untold() {
		return eviction{}
	}
	return l.eviction
}

// Close ends the use. Images that were opened by it stay open.
func (d *Directory) Close() { d.closed.Do(d.line.unuse) }

// Lookup describes an image, or with a second name its snapshot.
func (d *Directory) Lookup(ctx context.Context, image, snapshot string) (clientproto.Description, error) {
	if err := events.CheckName(image); err != nil {
		return clientproto.Description{}, fault.New(fault.Usage, "%w", err)
	}
	return ask[clientproto.Description](ctx, d.line, &call{Call: clientproto.Call{Verb: clientproto.Lookup}}, clientproto.Name{Image: image, Snapshot: snapshot})
}

// Check returns when an owner serves the directory, and all that was answered before is in its journal. It returns an
// error once if the client was evicted instead.
func (d *Directory) Check(ctx context.Context) error {
	l := d.line
	_, err := ask[clientproto.Description](ctx, l, &call{Call: clientproto.Call{Verb: clientproto.Lookup}}, clientproto.Name{})
	l.mu.Lock()
	defer l.unlock()
	if e := &l.eviction; err == nil && e.untold() {
		e.told = true
		return fault.New(fault.VersionMismatch, "the client was evicted from %s: %s", l.standing.Directory, e.reason)
	}
	return err
}

// Operate has an operation carried out, once, and returns when that is safe. The owner gives numbers to what is new.
// [events.ImageUnlinked] of an image's last name removes it. [events.ImageResized] shrinks an image only if that has
// the version which is given, if one is.
func (d *Directory) Operate(ctx context.Context, intent events.Event, version ...events.Position) error {
	if err := d.Check(ctx); err != nil { // the first one has also told which numbers are free
		return err
	}
	r := &request{entry: events.Entry{Event: intent, Before: version}}
	return d.line.await(ctx, &r.waiter, nil, d.line.submit(r))
}
