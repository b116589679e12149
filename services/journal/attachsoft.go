package journal

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
)

var errOnRefused = fault.New(fault.VersionMismatch, "it stands on a write that was refused")

// softWrites is what became of the last requests of a soft master's pipe, each at its number modulo their count.
type softWrites struct {
	taken [clienttable.OutcomesMax]struct {
		number  uint64
		version events.Position
	}
}

// resolve puts versions in the place of the client's earlier requests.
func (s *softWrites) resolve(e events.Entry) error {
	for i, named := range e.Before {
		if named == 0 || named.Tag() != 0 {
			continue
		}
		number := e.Request.Number - uint64(named.Entry())
		earlier := s.taken[number%clienttable.OutcomesMax]
		if earlier.number != number {
			return errOnRefused
		}
		e.Before[i] = earlier.version
	}
	return nil
}

// softWrite judges a write of a soft master. An error ends the pipe.
func (a *attachment) softWrite(ctx context.Context, body []byte) error {
	write, err := clientproto.DecodeSoft(body)
	if err != nil {
		return err
	}
	e, err := a.number(write.Request)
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
		a.settle(ctx, e, err, true)
		return nil
	}
	taken := &a.soft.taken[e.Request.Number%clienttable.OutcomesMax]
	taken.number, taken.version = e.Request.Number, a.placed
	return nil
}

// placeSoft gives a soft write its place, or returns why it has none.
func (a *attachment) placeSoft(ctx context.Context, id events.ImageID, write clientproto.Soft, e events.Entry) error {
	r := a.reception
	if err := a.soft.resolve(e); err != nil {
		return err
	}
	// An object that was never written has the same version in every image, and a history that has gone on without
	// this image may have given its number to another.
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
		r.rights.opened(ctx, h.image, a.id) // which ends a lease
	}
	r.rights.mu.Lock()
	err = r.rights.inTheWay(h.image, a.id)
	r.rights.mu.Unlock()
	if err != nil {
		return err
	}
	return a.submit(ctx, h.image, e, true)
}
