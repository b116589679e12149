package gateway

import (
	"context"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clientproto"
)

// Directory is a handle on a link. Its methods may be called concurrently.
type Directory struct {
	link   *link
	closed sync.Once
}

// addUser adds a user, unless the link is ending.
func (l *link) addUser() bool {
	l.mu.Lock()
	defer l.unlock()
	if l.stage == leaving || l.err != nil {
		return false
	}
	l.users++
	return true
}

func (l *link) removeUser() {
	l.mu.Lock()
	defer l.unlock()
	l.users--
	l.pump()
}

func (l *link) hasUsers() bool {
	l.mu.Lock()
	defer l.unlock()
	return l.users > 0
}

func (l *link) hasLog() (events.DirectoryName, bool) {
	l.mu.Lock()
	defer l.unlock()
	return l.state.Directory, l.log != nil
}

// unreportedEviction returns the eviction that no user has received, or zero. l may be nil.
func (l *link) unreportedEviction() eviction {
	if l == nil {
		return eviction{}
	}
	l.mu.Lock()
	defer l.unlock()
	if !l.eviction.unreported() {
		return eviction{}
	}
	return l.eviction
}

// Close releases the handle. Images opened through it stay open.
func (d *Directory) Close() { d.closed.Do(d.link.removeUser) }

// Lookup describes an image or, if snapshot is not empty, that snapshot of it.
func (d *Directory) Lookup(ctx context.Context, image, snapshot string) (clientproto.Description, error) {
	if err := events.CheckName(image); err != nil {
		return clientproto.Description{}, fault.New(fault.Usage, "%w", err)
	}
	return callJSON[clientproto.Description](ctx, d.link, &call{Call: clientproto.Call{Verb: clientproto.Lookup}}, clientproto.Name{Image: image, Snapshot: snapshot})
}

// Check blocks until an owner serves the directory and its journal has all writes acknowledged so far. If the client
// was evicted, Check returns an error, once.
func (d *Directory) Check(ctx context.Context) error {
	l := d.link
	_, err := callJSON[clientproto.Description](ctx, l, &call{Call: clientproto.Call{Verb: clientproto.Lookup}}, clientproto.Name{})
	l.mu.Lock()
	defer l.unlock()
	if e := &l.eviction; err == nil && e.unreported() {
		e.reported = true
		return fault.New(fault.VersionMismatch, "the client was evicted from %s: %s", l.state.Directory, e.reason)
	}
	return err
}

// Operate executes an operation exactly once, and returns when it is safe. The owner assigns the ids of new images and
// snapshots. [events.ImageUnlinked] of an image's last name removes the image. If a version is given,
// [events.ImageResized] shrinks an image only if it has that version.
func (d *Directory) Operate(ctx context.Context, intent events.Event, version ...events.Position) error {
	if err := d.Check(ctx); err != nil { // the first attach also returns which request numbers are free
		return err
	}
	r := &request{entry: events.Entry{Event: intent, Before: version}}
	return d.link.await(ctx, &r.waiter, nil, d.link.submit(r))
}
