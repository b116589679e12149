package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/loss"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/hints"
)

const reasonOvertaken = "another writer has changed it after it was handed over"

// writeMode returns the mode that the client requests for writing.
func (env *clientEnv) writeMode() events.HoldMode {
	if env.writeback {
		return events.Caching
	}
	return events.Writing
}

// hasMode reports whether the hold has at least mode, and still will after the queued requests.
func (h *hold) hasMode(mode events.HoldMode) bool {
	return h.mode >= mode && h.lowering == 0 && !h.restored
}

// change submits a write, or a request without an event that only waits for the right to write. If the hold lacks that
// right, it parks the request and starts to acquire it.
func (l *link) change(r *request) {
	h := r.hold
	switch {
	case h.acquiring || !h.hasMode(l.writeMode()) || l.uncomparedTether(r) != nil:
		h.parked = append(h.parked, r)
		if !h.acquiring {
			h.acquiring = true
			go l.acquire(h)
		}
	case r.entry.Event == nil:
		l.answer(&r.waiter, nil)
	default:
		l.recordTetheredWrite(r)
		l.write(r)
	}
}

// acquire tries once to get the right to write, and then resubmits the parked requests. It waits for other writers in a
// call, so that the link's other images are still served.
func (l *link) acquire(h *hold) {
	l.mu.Lock()
	ctx := context.Background()
	req := clientproto.RightRequest{Patient: l.losses != nil, Yielded: h.handedOverAt}
	l.unlock()
	awaitRight := &call{Call: clientproto.Call{Verb: clientproto.AwaitRight}, hold: h}
	reply, err := callJSON[clientproto.RightReply](ctx, l, awaitRight, req)
	if err == nil && !reply.Again { // no other writer is left, so request the right
		r := new(request)
		err = l.await(ctx, &r.waiter, h, func() {
			if len(h.parked) == 0 || h.hasMode(l.writeMode()) {
				l.answer(&r.waiter, nil)
				return
			}
			l.state.addImage(h.Description)
			l.save()
			l.submit(h.modeRequest(r, l.writeMode()))
		})
	}
	if err == nil {
		err = l.compareTethers(ctx, h)
	}

	l.mu.Lock()
	defer l.unlock()
	if h.handedOverAt != 0 && fault.CodeOf(err) == fault.VersionMismatch {
		l.failHold(h, reasonOvertaken)
	}
	parked := h.parked
	name := l.state.Directory.Join(h.Name)
	h.parked = nil
	h.acquiring = false
	err = cmp.Or(err, l.refusal(h, time.Now()))
	switch {
	case len(parked) == 0:
	case err != nil:
		l.logger.Error("an image cannot be written", "image", name, "error", err)
	case reply.Again:
		l.logger.Warn("writes wait for an idle writer to close the image", "image", name,
			"advice", hints.Command("client", "hand-over", name))
	}
	for _, r := range parked {
		if err != nil {
			l.answer(&r.waiter, err)
		} else {
			l.change(r)
		}
	}
}

// setMode updates a hold after the owner has executed r, a request for a mode.
func (l *link) setMode(r *request, version events.Position) {
	h, mode := r.hold, r.entry.Notice.Mode
	keepsRight := h.mode >= events.Writing && mode >= events.Writing // only the lease comes or goes
	if !keepsRight {
		h.since = version
	}
	h.mode = mode
	if mode >= events.Writing && !r.lowers {
		h.restored = false
		h.handedOverAt = 0
	}
	if mode < events.Caching && h.Snapshot == 0 {
		l.cache.leases = slices.DeleteFunc(l.cache.leases, func(id events.ImageID) bool { return id == h.Image })
	}
	l.recordWriting(h)
}

// confirm updates a hold that has survived a recovery. atOwner is the owner's record of that hold.
func (l *link) confirm(h *hold, atOwner clienttable.Hold) {
	h.since = atOwner.Since
	switch {
	case h.mode >= events.Writing && atOwner.Mode < events.Writing: // the right was handed over
		h.mode = atOwner.Mode
		h.handedOverAt = atOwner.Since
		l.failMappings(h, true, "its right to write was handed over")
		l.repark(h)
	case h.mode < events.Writing && atOwner.Mode >= events.Writing: // a fail-over has lost the hand-over
		h.mode = atOwner.Mode
		h.handedOverAt = 0
	case h.restored && l.mappedWriter(h) != nil: // it may have a lease to give up
		h.mode = atOwner.Mode
	}
}

// repark parks the unacknowledged writes of a hold that was handed over, until it has the right to write again.
func (l *link) repark(h *hold) {
	later := h.parked
	h.parked = nil
	for _, r := range l.requests {
		pending := !r.retired && !r.cached && !r.abandoned
		switch {
		case r.hold != h || !pending:
		case r.lowers: // the hand-over has lowered the mode already
			r.abandoned = true
			l.answer(&r.waiter, nil)
		case !r.isBarrier(): // a new request takes over the waiter and the data
			l.change(&request{waiter: r.waiter, entry: events.Entry{Event: r.entry.Event}, buffer: r.buffer, hold: h, process: r.process})
			r.done = nil
			r.buffer = nil
			r.abandoned = true
		}
	}
	h.parked = append(h.parked, later...)
}

// release removes a session or a reservation from a hold. Removing the last one ends the hold; otherwise its mode is
// lowered to at most keep. done, which may be nil, receives the result.
func (l *link) release(h *hold, keep events.HoldMode, done func(error)) {
	r := &request{waiter: waiter{done: done, since: time.Now()}}
	h.refs--
	l.users--
	if h.refs > 0 && h.refs == h.mappings { // no guest remains that could need the right to write
		keep = min(keep, l.modeToKeep(h, true))
	}

	current := l.holds[h.Subject]
	replaced := current != nil && current != h // the image has a new hold, which must stay
	nothingToLower := h.refs > 0 && (h.err != nil || h.mode <= keep)
	switch {
	case l.err != nil, replaced, nothingToLower:
		l.answer(&r.waiter, nil)
	case h.refs > 0:
		r.lowers = true
		h.lowering++
		l.enqueue(h.modeRequest(r, keep))
	default:
		delete(l.holds, h.Subject)
		l.enqueue(h.modeRequest(r, events.Unheld))
	}
	l.recordWriting(h)
	l.commit()
}

// modeRequest fills in r as a request to set the hold's mode, and returns r.
func (h *hold) modeRequest(r *request, mode events.HoldMode) *request {
	r.hold = h
	r.entry = events.Notice{What: events.ImageHeld, Image: h.Image, Snapshot: h.Snapshot, Mode: mode}.Entry()
	if h.abandoned && mode == events.Unheld {
		r.entry.Notice.Text = clientproto.Abandoned
	}
	return r
}

// reservation preserves a hold for a guest whose connection has broken, and which may reconnect and continue to write.
type reservation struct {
	hold  *hold
	since time.Time
	at    events.Position // an operator's clear of the image after this position ends the reservation
}

// hasGuest reports whether a guest relies on being the image's only writer. h may be nil.
func (h *hold) hasGuest() bool {
	if h == nil || h.shared {
		return false
	}
	return h.mode >= events.Writing || h.handedOverAt != 0
}

func (l *link) isReserved(h *hold) bool {
	r := l.reserved[h.Image]
	return r != nil && r.hold == h
}

// reserve begins or renews a reservation. Only a gateway reserves, and only for a guest that relies on being the only
// writer. A writable mapping keeps the right to write by itself.
func (l *link) reserve(h *hold) {
	guestMayReturn := l.losses != nil && h.err == nil && h.hasGuest()
	if !guestMayReturn || l.mappedWriter(h) != nil {
		return
	}
	// Take the new reference first, so that the end of an earlier reservation does not end the hold.
	h.refs++
	l.users++
	l.endReservation(h.Image)
	l.reserved[h.Image] = &reservation{hold: h, since: time.Now(), at: l.state.Seen}
}

// endReservation ends a reservation. Open sessions keep the right to write, because one of them may be the guest.
func (l *link) endReservation(image events.ImageID) {
	if r := l.reserved[image]; r != nil {
		delete(l.reserved, image)
		l.release(r.hold, events.Caching, nil)
	}
}

// expireReservations ends the reservations that have timed out. It counts only time in which a guest could have opened
// its image.
func (l *link) expireReservations(now time.Time) {
	for image, r := range l.reserved {
		if l.stage != serving {
			r.since = now
		} else if now.Sub(r.since) > l.timeout {
			l.endReservation(image)
			l.pump()
		}
	}
}

// restoreReservations reserves the images that the guests of an earlier process were writing to.
func (l *link) restoreReservations() {
	if l.losses == nil {
		return
	}
	for _, d := range l.state.Writing {
		h := l.holds[d.Subject] // a restored mapping may have made one
		if h == nil {
			h = &hold{Description: d, seen: map[uint64]events.Position{}}
		}
		h.mode = events.Writing
		h.restored = true
		l.holds[d.Subject] = h
		if h.mappings == 0 {
			h.abandoned = true
		}
		l.reserve(h)
	}
}

// recordWriting records in the link's state whether a hold's image must be reserved after a restart.
func (l *link) recordWriting(h *hold) {
	if l.losses == nil || l.log == nil || h.Snapshot != 0 {
		return
	}
	s := &l.state
	i := slices.IndexFunc(s.Writing, func(d clientproto.Description) bool { return d.Image == h.Image })
	writing := l.holds[h.Subject].hasGuest() || l.reserved[h.Image] != nil
	switch {
	case writing && i < 0:
		if s.Written == nil {
			s.Written = positions{}
		}
		s.Writing = append(s.Writing, h.Description)
		if _, tracked := s.Written[h.Image]; !tracked {
			s.Written[h.Image] = 0
		}
		l.save()
	case !writing && i >= 0:
		s.Writing = slices.Delete(s.Writing, i, i+1)
		l.save()
	}
}

// recordLoss makes a gateway's sessions on an image fail until the loss has been reported to a guest.
func (l *link) recordLoss(image events.ImageID, at events.Position, why string) {
	if l.losses == nil {
		return
	}
	l.failTethers(image, why)
	if err := l.losses.Record(loss.Image{History: l.state.History, ID: image}, at, why); err != nil {
		l.logger.Error("a restart would forget a loss", "directory", l.state.Directory.String(), "error", err)
	}
}

// recordLostWrites records a loss, and fails the hold, for each image in written whose last change is after lastCommon,
// the last position that the history still has. It removes those images from written. It does nothing unless the client
// is a gateway.
func (l *link) recordLostWrites(now api.AttachState, written positions, lastCommon events.Position) error {
	for image, last := range written {
		if last <= lastCommon || l.losses == nil {
			continue
		}
		why := fmt.Sprintf("the primary of %s lacks writes up to position %v that were answered here", l.state.Directory, last)
		// Only a later clear may end the loss. lastCommon cannot serve as the bound: it is too early if the owner cannot
		// determine it.
		if err := l.losses.Record(loss.Image{History: now.History, ID: image}, min(last, now.Seen), why); err != nil {
			return err
		}
		if h := l.holds[clienttable.Subject{Image: image}]; h != nil {
			l.failHold(h, why)
		}
		delete(written, image)
	}
	return nil
}

// abandonLog is called for a front log that no site accepts. It records the undelivered cached writes as losses, and
// stores the link's last positions, because the directory may be served again without that log.
func (l *link) abandonLog() error {
	stored, _, logErr := readLog(l.fs, l.log.dir)
	for _, e := range stored.records {
		image, _, _, changesData := events.Range(e.Event)
		if changesData && e.Version == 0 { // a cached write without an outcome
			l.recordLoss(image, l.state.Seen, "no site has taken its cached writes")
		}
	}
	served, err := l.readHistories(l.state.Directory)
	if err == nil && served[l.state.History].Seen <= l.state.Seen { // otherwise a power cut has rolled the log back
		err = l.storeEnd()
	}
	return errors.Join(logErr, err)
}
