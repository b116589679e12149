package attach

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
)

var errBaseRefused = fault.New(fault.VersionMismatch, "it stands on a write that was refused")

// softWrites records the versions of the latest requests of a soft master, indexed by request number modulo the size.
type softWrites struct {
	taken [clienttable.OutcomesMax]struct {
		number  uint64
		version events.Position
	}
}

// resolve replaces references to the client's earlier requests in e.Before by their versions.
func (s *softWrites) resolve(e events.Entry) error {
	for i, named := range e.Before {
		if named == 0 || named.Tag() != 0 {
			continue
		}
		number := e.Request.Number - uint64(named.Entry())
		earlier := s.taken[number%clienttable.OutcomesMax]
		if earlier.number != number {
			return errBaseRefused
		}
		e.Before[i] = earlier.version
	}
	return nil
}

// softWrite validates and submits a write of a soft master. An error ends the connection.
func (a *clientConn) softWrite(ctx context.Context, body []byte) error {
	write, err := clientproto.DecodeSoft(body)
	if err != nil {
		return err
	}
	e, err := a.decodeRequest(write.Request)
	if err != nil || a.stopped.Load() {
		return err
	}
	switch e.Event.(type) {
	case events.Written, events.Discarded, events.Zeroed:
	default:
		return clientproto.ErrMalformed
	}
	if e.Version != 0 || !a.replayed.Load() {
		return clientproto.ErrMalformed
	}
	if a.soft == nil {
		a.soft = &softWrites{}
	}
	id, _, _, _ := events.Range(e.Event)
	if err = a.placeSoft(ctx, id, write, e); err != nil {
		a.known = []clientproto.Description{{Subject: clienttable.Subject{Image: id}, Name: write.Name, Size: write.Size, ObjectSize: write.ObjectSize}}
		a.handleUnplaced(ctx, e, err, true)
		return nil
	}
	taken := &a.soft.taken[e.Request.Number%clienttable.OutcomesMax]
	taken.number, taken.version = e.Request.Number, a.placed
	return nil
}

// placeSoft places a soft master's write in the log, or returns why it could not.
func (a *clientConn) placeSoft(ctx context.Context, id events.ImageID, write clientproto.Soft, e events.Entry) error {
	r := a.server
	if err := a.soft.resolve(e); err != nil {
		return err
	}
	// An unwritten object has the same version in every image, and a history that has lost this image may have given its
	// ID to another one.
	if here := r.history(); write.ImageVersion.Tag() >= here.tags[0].Tag && !here.has(write.ImageVersion) {
		return fault.New(fault.VersionMismatch, "the image was at version %v, which is lost", write.ImageVersion)
	}
	h, err := a.open(ctx, clienttable.Hold{Subject: clienttable.Subject{Image: id}, Mode: events.Reserving})
	if fault.CodeOf(err) == fault.Denied {
		return fault.New(fault.ReadOnly, "%w", err)
	} else if err != nil {
		return err
	}
	defer h.close()
	if h.image.Shared() {
		r.rights.flushLeaseOnOpen(ctx, h.image, a.id) // this ends another client's lease
	}
	r.rights.mu.Lock()
	err = r.rights.conflict(h.image, a.id)
	r.rights.mu.Unlock()
	if err != nil {
		return err
	}
	return a.submit(ctx, h.image, e, true)
}
