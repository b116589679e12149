package gateway

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/transport"
)

var errLeft = errors.New("the client has left the directory")

// receive handles the owner's frames until the connection breaks.
func (l *link) receive(conn *transport.Conn) error {
	for {
		frame, err := conn.Next()
		if err != nil {
			return err
		}

		// Handle all frames that have arrived, so that they share one write of the front log.
		l.mu.Lock()
		for {
			err = l.handleFrame(frame)
			if err != nil || !conn.More() {
				break
			}
			if frame, err = conn.Next(); err != nil {
				break
			}
		}
		l.commit()
		if err == nil {
			l.pump()
		}
		l.unlock()
		if err != nil {
			return conn.Break(err)
		}
	}
}

// handleFrame handles one frame of the owner. An error ends the connection.
func (l *link) handleFrame(frame []byte) error {
	switch kind, body := frame[0], frame[1:]; kind {
	case clientproto.KindDone:
		d, err := clientproto.DecodeDone(body)
		r := l.inFlightRequest(d.Number)
		if err != nil || r == nil {
			return clientproto.ErrMalformed
		}
		l.recordPosition(d)
		if oldest := l.requests[0]; oldest != r && oldest.number() <= l.committed { // the front log may now overwrite it
			l.logBroken("a request without an outcome counts as safe", oldest)
		}
		l.finish(r, d.Outcome, d.Position)
		return nil
	case clientproto.KindFailed:
		return l.handleFailed(clientproto.DecodeFailed(body))
	case clientproto.KindAnswer:
		return l.handleAnswer(clientproto.DecodeAnswer(body))
	case clientproto.KindFreeze:
		return l.handleFreeze(clientproto.DecodeFreeze(body))
	case clientproto.KindLeases:
		leases, err := clientproto.DecodeLeases(body)
		l.cache.leases = leases.Images
		l.cache.recall = nil
		if len(leases.Images) == 0 { // a recall, which pump answers once all cached writes are delivered
			l.cache.recall = &leases.Recall
		}
		return err
	}
	return clientproto.ErrMalformed
}

// inFlightRequest returns the request with a number if it is in flight, or else nil.
func (l *link) inFlightRequest(number uint64) *request {
	l.dropRetired()
	if i := slices.IndexFunc(l.requests[:l.sent], func(r *request) bool { return r.number() == number && r.inFlight }); i >= 0 {
		return l.requests[i]
	}
	return nil
}

func (l *link) endOutage() {
	if !l.outage.since.IsZero() && l.outage.why != nil {
		pause := time.Since(l.outage.since).Round(time.Millisecond)
		l.logger.Info("the directory is served again", "directory", l.state.Directory.String(), "pause", pause.String())
	}
	l.outage = outage{}
}

// recordPosition records a request's position and which requests are now safe, and ends an outage or a pause.
func (l *link) recordPosition(d clientproto.Done) {
	l.endOutage()
	l.state.Seen = max(l.state.Seen, d.Position)
	l.cache.pausedUntil = time.Time{}
	l.unsafe = append(l.unsafe, requestPosition{number: d.Number, position: d.Position})
	for len(l.unsafe) > 0 && l.unsafe[0].position <= d.Safe {
		l.committed = l.unsafe[0].number
		l.unsafe = l.unsafe[1:]
	}
}

// finish handles the outcome of a request: it adds the request to the front log, and retires it. [link.commit] then
// writes the log and answers the waiter.
func (l *link) finish(r *request, o clienttable.Outcome, position events.Position) {
	e := r.entry
	if !o.Refused {
		l.state.Written.record(e, position)
	}

	created, creates := e.Event.(events.ImageCreated)
	getsFirstVersion := r.replay && e.Version == 0 && o.Version != 0 // a cached write that is replayed from the log
	switch {
	case o.Refused:
		l.handleRefused(r)
	case r.replay && creates && l.state.recordCreated(created.Image, o.Made, r.number()): // the image has a new id
		l.save()
	case r.cached || getsFirstVersion: // the log has its record, and later requests may name its version
		l.log.addOutcome(o)
	case !r.replay:
		e.Version = o.Version
		e.Before = o.Before
		if creates {
			created.Image = o.Made
			e.Event = created
		}
		l.log.add(e, l.committed)
	}

	// A new barrier other than a close ends an eviction at the owner, so forget one that a user has received.
	if l.eviction.reported && !r.replay && r.isBarrier() && !r.endsHold() {
		l.eviction = eviction{}
	}
	if r.hold != nil && e.Notice != nil {
		l.setMode(r, o.Version)
	}
	l.retire(r)
	l.finished = append(l.finished, r)
}

// handleRefused handles a request that the owner stored in a conflict image instead of executing it. For a replayed
// request, the recovery result determines the consequences.
func (l *link) handleRefused(r *request) {
	const why = "a write was refused, and is kept in a conflict image"
	image, _, _, changesData := events.Range(r.entry.Event)
	acknowledged := r.replay || r.cached
	if changesData && acknowledged {
		l.recordLoss(image, l.state.Seen, why)
	}
	if h := r.hold; h != nil {
		l.failHold(h, why)
		l.answer(&r.waiter, h.err)
	}
}

// commit writes the front log, and acknowledges the finished requests. It is unrelated to a copy's commit position.
func (l *link) commit() {
	if l.log == nil { // it is leaving, and has no requests
		return
	}
	wasFailing := l.log.failing
	if err := l.log.write(&l.state, l.committed); err != nil {
		if !wasFailing {
			l.logger.Error("writes are answered only when they are safe", "directory", l.state.Directory.String(), "error", err)
		}
		l.commitUnlogged(l.finished)
	}
	for _, r := range l.finished {
		l.answer(&r.waiter, nil)
	}
	clear(l.finished)
	l.finished = l.finished[:0]
}

// commitUnlogged handles changes that could not be written to the front log: it acknowledges them only after a flush.
// They cannot be replayed, so the spare file must record that they exist. Otherwise a restart and a fail-over would
// lose them silently.
func (l *link) commitUnlogged(requests []*request) {
	for _, r := range requests {
		if !r.cached && !r.replay {
			l.log.floor = max(l.log.floor, r.number())
		}
	}
	err := l.log.writeSpare(l.state)
	for _, r := range requests {
		switch {
		case r.done == nil || r.isBarrier():
		case err != nil && l.losses != nil && r.hold.hasGuest():
			l.answer(&r.waiter, fault.New(fault.NoSpace, "the gateway cannot record the write in %s: %w", l.data, err))
		default: // a flush takes over the waiter
			l.calls.all = append(l.calls.all, &call{waiter: r.waiter, Call: clientproto.Call{Verb: clientproto.Flush}, hold: r.hold})
			r.done = nil
		}
	}
}

// handleFailed handles the failure of a request. A returned error ends the connection, so that the request is resent. A
// write that was acknowledged here is never dropped, whatever the error.
func (l *link) handleFailed(f clientproto.Failed, err error) error {
	r := l.inFlightRequest(f.Number)
	switch {
	case err != nil || r == nil:
		return clientproto.ErrMalformed
	case r.cached && fault.CodeOf(f.Err) == fault.NoSpace:
		if l.cache.pausedUntil.IsZero() {
			l.logger.Error("cached writes wait for space at the owner", "directory", l.state.Directory.String(), "error", f.Err)
		}
		l.cache.pausedUntil = time.Now().Add(noSpaceDelay)
		l.calls.prioritize()
		l.endOutage()
		return f.Err
	case clientproto.IsTransient(f.Err) || r.cached || r.replay:
		return f.Err
	case fault.CodeOf(f.Err) == fault.NoSpace:
		l.calls.prioritize()
	}
	l.endOutage()
	l.answer(&r.waiter, f.Err)
	l.retire(r)
	return nil
}

// handleAnswer completes a call. A returned error ends the connection, so that the call is repeated.
func (l *link) handleAnswer(a clientproto.Answer, err error) error {
	i := slices.IndexFunc(l.calls.all, func(c *call) bool { return c.ID == a.ID })
	if err != nil || i < 0 || a.ID == 0 {
		return clientproto.ErrMalformed
	}
	c := l.calls.all[i]
	if a.Err == nil && c.done != nil && c.onAnswer != nil { // a canceled call has no done
		a.Err = c.onAnswer(a)
	}
	recoveryFailed := a.Err != nil && c.Verb == clientproto.Recovered
	if clientproto.IsTransient(a.Err) || recoveryFailed {
		return a.Err
	}

	// The answer shows progress only if no request waits for the owner, or if the requests are paused on purpose.
	nothingElseWaits := c.Verb != clientproto.Recovered && len(l.requests) == 0
	if nothingElseWaits || l.cache.paused() {
		l.endOutage()
	}
	l.calls.all = slices.Delete(l.calls.all, i, i+1)
	l.calls.inFlight--
	l.answer(&c.waiter, a.Err)
	return nil
}

// recordRead records the versions of the objects that were read. It fails the hold if they show that another client has
// written since the right to write was handed over.
func (l *link) recordRead(h *hold, offset uint64, versions []events.Position) {
	first := offset / h.ObjectSize
	for i, version := range versions {
		object := first + uint64(i)
		if version > h.seen[object] {
			h.seen[object] = version
			l.state.Seen = max(l.state.Seen, version)
		}
		if h.handedOverAt != 0 && version > h.handedOverAt {
			l.failHold(h, reasonOvertaken)
		}
	}
}

// applyRecovery applies the owner's recovery result to the given holds, fails those that it lacks, and starts serving.
func (l *link) applyRecovery(holds []*hold, result clientproto.RecoveryResult) {
	keepEviction := result.Reason == "" && l.eviction.unreported() // until a user has received it
	if result.Reason != l.eviction.reason && !keepEviction {
		l.eviction = eviction{reason: result.Reason}
		if result.Reason != "" {
			l.logger.Error("the client was evicted", "directory", l.state.Directory.String(), "why", result.Reason)
		}
	}

	for _, h := range holds {
		if i := slices.IndexFunc(result.Holds, func(kept clienttable.Hold) bool { return kept.Subject == h.Subject }); i >= 0 {
			l.confirm(h, result.Holds[i])
		} else {
			l.failHold(h, cmp.Or(result.Reason, "the directory does not have it open for this client any more"))
		}
		if l.isReserved(h) && result.Cleared[h.Image] > l.reserved[h.Image].at { // an operator has cleared the image since
			h.abandoned = false
			l.endReservation(h.Image)
		}
	}

	l.failLostBases()
	l.save() // with the positions that the replays were given
	l.stage = serving
	l.common = 0
}

// failHold makes every further use of a hold fail, and records a loss if the image has sessions. Queued requests are
// still sent, so that the owner refuses and preserves them.
func (l *link) failHold(h *hold, why string) {
	if h.err != nil {
		return
	}
	h.err = fault.New(fault.VersionMismatch, "image %s must be reopened: %s", l.state.Directory.Join(h.Name), why)
	l.logger.Error("an image is in error", "error", h.err)

	// A reservation alone is no loss: its guest may be gone for good. A device remembers its failure itself.
	tethered := l.findTether(func(m *mapping) bool { return m.hold == h }) != nil
	sessions := h.refs - h.mappings
	if l.isReserved(h) {
		sessions--
	}
	if (tethered || sessions > 0) && h.Snapshot == 0 {
		l.recordLoss(h.Image, l.state.Seen, why)
		if l.isReserved(h) {
			l.endReservation(h.Image)
		}
	}

	if l.holds[h.Subject] == h {
		delete(l.holds, h.Subject)
	}
	for _, r := range h.parked {
		l.answer(&r.waiter, h.err)
	}
	h.parked = nil
	l.failMappings(h, false, why)
	l.recordWriting(h)
}
