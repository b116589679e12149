package journal

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
)

// roomLook is how often it is looked whether a full log has room for what a client has closed.
const roomLook = time.Second

// recovered ends a client's replay. The verdict falls when the others have replayed too, which may bring back what
// this one has read.
func (a *attachment) recovered(ctx context.Context, said clientproto.Recovery) (clientproto.Verdict, error) {
	r := a.reception
	a.replayed.Store(true)
	r.window.excuse(a.id)
	var verdict clientproto.Verdict
	err := r.window.await(ctx)
	if err == nil {
		err = r.alone(ctx, func(life context.Context) (err error) {
			verdict, err = a.judge(life, said)
			return err
		})
	}
	if err != nil {
		return clientproto.Verdict{}, toAttached(err)
	}
	r.sweep(ctx)
	a.serving.Store(true)
	r.rights.tell(a)
	return verdict, nil
}

// judge is called in a turn.
func (a *attachment) judge(ctx context.Context, said clientproto.Recovery) (clientproto.Verdict, error) {
	r := a.reception
	if err := ctx.Err(); err != nil || r.attachment(a.id) != a || r.table.Get(a.id) == nil {
		return clientproto.Verdict{}, errClosed
	}
	if err := r.cfg.Tail.Drain(ctx); err != nil { // the client may leave now, and drop its log
		return clientproto.Verdict{}, err
	}
	stale := map[events.ImageID]string{}
	if len(said.Read) > 0 && !r.table.Policy().Lenient {
		if err := r.cfg.Writer.Drain(ctx); err != nil { // the last replays of others may still be on their way
			return clientproto.Verdict{}, err
		}
		here := r.history()
		for _, seen := range said.Read {
			if a.gone(here, seen) {
				stale[seen.Image] = fmt.Sprintf("it has read version %v of object %d of image %s, which is lost",
					events.Position(seen.Version), seen.Object, a.describeMeant(seen.Image).Name)
			}
		}
	}
	for _, h := range r.table.Get(a.id).Holds {
		if h.HandedOver && !said.Yields {
			stale[h.Image] = fmt.Sprintf("image %s was handed over", a.describeMeant(h.Image).Name)
		}
	}
	notices := sentence(r.table.Get(a.id), said.Open, stale)
	err := r.note(notices...)
	if fault.CodeOf(err) == fault.NoSpace && !slices.ContainsFunc(notices, func(n events.Notice) bool { return n.What != events.ImageHeld }) {
		err = nil // reads are to go on
		go a.endWithRoom()
	}
	a.refreshHandles()
	c := r.table.Get(a.id)
	verdict := clientproto.Verdict{Holds: slices.DeleteFunc(c.Holds, func(h clienttable.Hold) bool { return a.handle(h.Subject) == nil })}
	verdict.Cleared = map[events.ImageID]events.Position{}
	for _, s := range said.Open {
		if at := r.table.Cleared(s.Image); at != 0 {
			verdict.Cleared[s.Image] = at
		}
	}
	if c.Evicted {
		verdict.Reason = c.Reason
	}
	return verdict, err
}

// endWithRoom ends the pipe as soon as the log has room for closings that found none: the next verdict logs them.
func (a *attachment) endWithRoom() {
	tick := time.NewTicker(roomLook)
	defer tick.Stop()
	for {
		select {
		case <-a.conn.Done():
			return
		case <-tick.C:
			if a.reception.cfg.Journal.Room(diskspace.Placed, 0) == nil {
				a.conn.Close()
			}
		}
	}
}

// sentence decides what follows a client's replay. open is what it still uses, and stale says of some images why it
// must not. It is evicted from an image where something went wrong there, and from all if an operation was refused.
func sentence(c *clienttable.Client, open []clienttable.Subject, stale map[events.ImageID]string) (notices []events.Notice) {
	evict := func(image events.ImageID, why string) {
		notices = append(notices, events.Notice{What: events.ClientEvicted, Client: c.ID, Image: image, Text: why})
	}
	if c.Gap != 0 {
		notices = append(notices, events.Notice{What: events.ClientReturned, Client: c.ID})
	}
	if c.Spoiled {
		evict(0, c.Reason)
		return notices
	}
	for _, h := range c.Holds {
		switch {
		case h.Spoiled:
			evict(h.Image, c.Reason)
		case !slices.Contains(open, h.Subject):
			notices = append(notices, events.Notice{What: events.ImageHeld, Client: c.ID, Image: h.Image, Snapshot: h.Snapshot})
		case stale[h.Image] != "" && h.Snapshot == 0:
			evict(h.Image, stale[h.Image])
		}
	}
	for _, s := range open {
		if !c.Evicted && s.Snapshot == 0 && !slices.ContainsFunc(c.Holds, func(h clienttable.Hold) bool { return h.Subject == s }) {
			evict(s.Image, cmp.Or(c.Reason, "an image that it had open is gone"))
		}
	}
	return notices
}

// gone reports whether a version that a client has read is lost, and has not come back.
func (a *attachment) gone(here history, seen clientproto.Seen) bool {
	version, h := events.Position(seen.Version), a.handle(clienttable.Subject{Image: seen.Image})
	if h == nil || here.has(version) || a.reception.window.hasRestored(version) {
		return false
	}
	if alone := h.Mode == events.Caching || h.Mode == events.Writing && !h.image.Shared(); alone && version > h.Since {
		return false // its own write, which it has replayed or is refused
	}
	// A later version of the lost ones can only have been replayed on top of it.
	now := h.image.ObjectVersion(seen.Object)
	return now < version || now.Tag() != version.Tag()
}

func (r *reception) history() history {
	l := &r.cfg
	return history{l.Replica.Identity().History, l.Replica.Tags(), l.Tail.Marks().Logged.Position}
}
