package journal

import (
	"cmp"
	"context"

	"tidemark/internal/nbd"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// copiedBytes is how much of an image is read at a time.
const copiedBytes = 1 << 20

// become gives the session's image the content of another of its size, as a client would. All of it is safe and
// applied when it returns.
func (s *session) become(ctx context.Context, from *session, awaitRoom func(bytes uint64) error, tell func(rpc.Progress)) error {
	if err := s.empty(ctx); err != nil {
		return err
	}
	buffer, objectSize := make([]byte, copiedBytes), from.image.ObjectSize()
	err := from.eachAllocated(ctx, func(offset, end uint64, changes *underWay) error {
		for ; offset < end; offset += copiedBytes {
			piece := buffer[:min(copiedBytes, end-offset)]
			if err := awaitRoom(uint64(len(piece))); err != nil {
				return err
			}
			if err := from.ReadAt(ctx, piece, offset); err != nil {
				return err
			}
			s.Write(ctx, piece, offset, false, changes.add())
		}
		tell(rpc.Progress{Objects: end / objectSize, ObjectsTotal: from.image.Size() / objectSize})
		return nil
	})
	if err != nil {
		return err
	}
	return cmp.Or(s.copy.Tail.Drain(ctx), s.whole(), from.whole())
}

// empty discards all that the session's image holds.
func (s *session) empty(ctx context.Context) error {
	return s.eachAllocated(ctx, func(offset, end uint64, changes *underWay) error {
		s.Zero(ctx, nbd.ZeroRequest{Offset: offset, Length: end - offset}, changes.add())
		return nil
	})
}

// eachAllocated calls f with each range of the session's image that is no hole, and waits for the changes that f
// has begun. Objects that were never written cost nothing.
func (s *session) eachAllocated(ctx context.Context, f func(offset, end uint64, changes *underWay) error) (err error) {
	if err := s.copy.Tail.Drain(ctx); err != nil { // what is only staged is in no object yet
		return err
	}
	var changes underWay
	defer func() { err = cmp.Or(err, changes.wait()) }()
	for index := uint64(0); !changes.Failed(); index++ {
		var more bool
		if index, more, err = s.copy.Replica.Reader().NextObject(store.View{Image: s.image.ID()}, index); err != nil || !more {
			return err
		}
		offset := index * s.image.ObjectSize()
		extents, err := s.image.Extents(offset, min(s.image.ObjectSize(), s.image.Size()-offset))
		for _, e := range extents {
			if !e.Hole && err == nil {
				err = f(offset, offset+e.Length, &changes)
			}
			offset += e.Length
		}
		if err != nil {
			return err
		}
	}
	return nil
}
