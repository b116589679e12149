package journal

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/export"
)

// resumables is the set of a service's resumable sessions that have not ended.
type resumables struct {
	all     sync.Map                      // from *resumable to the ID of its directory
	timeout time.Duration                 // Timeouts.Resume
	context func() context.Context        // ends when the service stops
	owns    func(events.DirectoryID) bool // reports whether the node has acquired a directory
}

// binding is an export as one opening of the directory serves it.
type binding struct {
	nbd.Device
	opened   *openDirectory
	image    *store.Image
	snapshot events.SnapshotID // 0: the image itself
	session  *export.Session   // nil for a snapshot
	replaced chan struct{}     // closed when the session continues in a later opening
}

// lost reports whether the node is known to have been presumed dead since it acquired the directory. Once true, it
// stays so.
func (b *binding) lost() bool {
	d := b.opened.res
	return wait.Fired(d.lease.Ended()) || d.dir.Tenure.Over()
}

// superseded reports whether another node is known to have opened the directory since, so that waiting is pointless.
func (b *binding) superseded(owns func(events.DirectoryID) bool) bool {
	id := b.opened.Dir.ID
	later := func(f events.PositionCommitted) bool { return f.Mark.Position.Tag() > b.opened.claim.Load().Tag }
	return slices.ContainsFunc(b.opened.res.clients.Copies(id), later) && !owns(id)
}

// snapshotID returns 0 if the image has no snapshot of that name.
func snapshotID(image *store.Image, name string) events.SnapshotID {
	if snapshot, ok := image.Snapshot(name); ok {
		return snapshot.ID()
	}
	return 0
}

// newResumable returns an export that can continue in a later opening. ctx identifies its client.
func newResumable(ctx context.Context, b *binding, name events.ImageName) *resumable {
	set, timeout := &b.opened.res.resumables, b.opened.timeouts().Acquire
	r := &resumable{set: set, bound: b, ended: make(chan struct{}), final: make(chan struct{})}
	r.makeFinal = sync.OnceFunc(func() { close(r.final) })
	r.reopen = func(l *openDirectory, old *binding) (*binding, error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		defer cancel()
		return old.reopen(ctx, l, name)
	}
	set.all.Store(r, b.opened.Dir.ID)
	go r.watch(b)
	return r
}

// of yields the sessions of a directory.
func (s *resumables) of(id events.DirectoryID) iter.Seq[*resumable] {
	return func(yield func(*resumable) bool) {
		for key, of := range s.all.Range {
			if r, ok := key.(*resumable); ok && of == id && !yield(r) {
				return
			}
		}
	}
}

// resumeSessions resumes the sessions that lost the directory with the node's lease. It runs before any client is
// admitted, so no client can observe that a logged but unacknowledged write is executed twice.
func (l *openDirectory) resumeSessions() {
	resumed := map[*resumable]*binding{}
	for r := range l.res.resumables.of(l.Dir.ID) {
		r.mu.Lock()
		old := r.bound
		waits := old.lost() && !r.resuming && !wait.Fired(r.ended) && !wait.Fired(r.final)
		r.resuming = r.resuming || waits
		r.mu.Unlock()
		if !waits {
			continue
		}
		b, err := r.reopen(l, old)
		if err != nil {
			l.Dir.Log.Warn("a session cannot go on", "image", old.image.Name(), "error", err)
			r.end()
			continue
		}
		resumed[r] = b
	}
	// A client may have several sessions. None may read before the repeated writes of all are placed.
	for r, b := range resumed {
		if b.session.Right() != nil {
			r.resubmit(b, false)
		}
	}
	for r, b := range resumed {
		finish := func() {
			for more := true; more; {
				more = r.resubmit(b, true)
			}
		}
		if b.session.Right() != nil {
			finish()
		} else {
			go finish() // it has logged nothing, and its first write may wait for a gateway that is not admitted yet
		}
	}
	if len(resumed) > 0 {
		l.Dir.Log.Info("sessions go on", "count", len(resumed))
	}
}

// continues reports whether a history contains all that an opening logged under claim, up to the position logged,
// followed only by openings of the same node that logged no entry.
func continues(tags []events.TagClaimed, claim *events.TagClaimed, logged events.Position) bool {
	at := slices.IndexFunc(tags, func(t events.TagClaimed) bool { return t.Mark.Same(claim.Mark) })
	if at < 0 || at == len(tags)-1 || tags[at+1].Predecessor.Position < logged {
		return false
	}
	for i := at + 1; i < len(tags); i++ {
		t := tags[i]
		written := i > at+1 && !t.Predecessor.Same(tags[i-1].Mark)
		if written || t.Reason != events.TagOpened || t.Site != claim.Site || t.Node != claim.Node {
			return false
		}
	}
	return true
}

// reopen returns the same export in a later opening, with the right to write if it had that.
func (b *binding) reopen(ctx context.Context, l *openDirectory, name events.ImageName) (*binding, error) {
	image, ok := l.Replica.Image(b.image.ID())
	if !ok || !continues(l.Replica.Tags(), b.opened.claim.Load(), b.opened.Tail.Marks().Logged.Position) {
		return nil, fault.New(fault.Fenced, "the directory was changed meanwhile")
	}
	if l.clientServer.Recovering() {
		return nil, fault.New(fault.Fenced, "the directory is being recovered")
	}
	right := b.session.Right()
	if right != nil && right.HandedOver() {
		return nil, fault.New(fault.Fenced, "it had handed the image over to another writer")
	}
	name.Image = image.Name()
	next, err := newBinding(ctx, l, name)
	switch {
	case err != nil:
		return nil, err
	case next.snapshot != b.snapshot || next.Info().ReadOnly != b.Info().ReadOnly:
		err = fault.New(fault.Fenced, "the export was changed meanwhile")
	case right != nil:
		err = next.session.Continue(ctx, b.session)
	}
	if err != nil {
		_ = next.Close(ctx) // it has written nothing
		return nil, err
	}
	return next, nil
}
