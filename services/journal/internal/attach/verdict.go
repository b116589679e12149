package attach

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
	"tidemark/services/journal/internal/writer"
)

// spacePollInterval is how often a full log is checked for space to record what a client has closed.
const spacePollInterval = time.Second

// recovered ends a client's replay. Its recovery concludes only after the other clients have replayed too, since they
// may bring back data that this one has read.
func (a *clientConn) recovered(ctx context.Context, report clientproto.Recovery) (clientproto.Verdict, error) {
	r := a.server
	a.replayed.Store(true)
	r.window.finish(a.id)
	var result clientproto.Verdict
	err := r.window.await(ctx)
	if err == nil {
		err = r.withLock(ctx, func(openCtx context.Context) (err error) {
			result, err = a.concludeRecovery(openCtx, report)
			return err
		})
	}
	if err != nil {
		return clientproto.Verdict{}, toClientError(err)
	}
	r.removeOrphans(ctx)
	a.serving.Store(true)
	r.rights.sendLeases(a)
	return result, nil
}

// concludeRecovery decides and logs which holds a client keeps. The caller holds the operation lock.
func (a *clientConn) concludeRecovery(ctx context.Context, report clientproto.Recovery) (clientproto.Verdict, error) {
	r := a.server
	if err := ctx.Err(); err != nil || r.connOf(a.id) != a || r.table.Get(a.id) == nil {
		return clientproto.Verdict{}, writer.ErrClosed
	}
	if err := r.cfg.Tail.Drain(ctx); err != nil { // after the reply the client may leave, and drop its log
		return clientproto.Verdict{}, err
	}
	stale := map[events.ImageID]string{}
	if len(report.Read) > 0 && !r.table.Policy().Lenient {
		if err := r.cfg.Writer.Drain(ctx); err != nil { // the last replays of other clients may still be in flight
			return clientproto.Verdict{}, err
		}
		here := r.history()
		for _, seen := range report.Read {
			if a.readIsLost(here, seen) {
				stale[seen.Image] = fmt.Sprintf("it has read version %v of object %d of image %s, which is lost",
					events.Position(seen.Version), seen.Object, a.describeAsKnown(seen.Image).Name)
			}
		}
	}
	for _, h := range r.table.Get(a.id).Holds {
		if h.HandedOver && !report.Yields {
			stale[h.Image] = fmt.Sprintf("image %s was handed over", a.describeAsKnown(h.Image).Name)
		}
	}
	notices := recoveryNotices(r.table.Get(a.id), report.Open, stale)
	err := r.logNotices(notices...)
	if fault.CodeOf(err) == fault.NoSpace && !slices.ContainsFunc(notices, func(n events.Notice) bool { return n.What != events.ImageHeld }) {
		err = nil // reads must continue
		go a.closeWhenSpace()
	}
	a.refreshHandles()
	c := r.table.Get(a.id)
	result := clientproto.Verdict{Holds: slices.DeleteFunc(c.Holds, func(h clienttable.Hold) bool { return a.handle(h.Subject) == nil })}
	result.Cleared = map[events.ImageID]events.Position{}
	for _, s := range report.Open {
		if at := r.table.Cleared(s.Image); at != 0 {
			result.Cleared[s.Image] = at
		}
	}
	if c.Evicted {
		result.Reason = c.Reason
	}
	return result, err
}

// closeWhenSpace closes the connection as soon as the log has space for holds whose end could not be logged. The
// recovery of the next connection logs them.
func (a *clientConn) closeWhenSpace() {
	tick := time.NewTicker(spacePollInterval)
	defer tick.Stop()
	for {
		select {
		case <-a.conn.Done():
			return
		case <-tick.C:
			if a.server.cfg.Journal.Room(diskspace.Placed, 0) == nil {
				a.conn.Close()
			}
		}
	}
}

// recoveryNotices returns the notices that conclude a client's replay. open is what the client still uses, and stale
// has the reason for each image that it must stop using. The client is evicted from each image where something went
// wrong, and from all images if an operation was refused.
func recoveryNotices(c *clienttable.Client, open []clienttable.Subject, stale map[events.ImageID]string) (notices []events.Notice) {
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

// readIsLost reports whether a version that a client has read is lost, and was not replayed.
func (a *clientConn) readIsLost(here history, seen clientproto.Seen) bool {
	version, h := events.Position(seen.Version), a.handle(clienttable.Subject{Image: seen.Image})
	if h == nil || here.has(version) || a.server.window.hasRestored(version) {
		return false
	}
	if soleWriter := h.Mode == events.Caching || h.Mode == events.Writing && !h.image.Shared(); soleWriter && version > h.Since {
		return false // its own write, which was replayed or refused
	}
	// A later version from the lost tag can only have been replayed on top of it.
	now := h.image.ObjectVersion(seen.Object)
	return now < version || now.Tag() != version.Tag()
}

func (r *Server) history() history {
	l := &r.cfg
	return history{l.Replica.Identity().History, l.Replica.Tags(), l.Tail.Marks().Logged.Position}
}
