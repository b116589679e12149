package export

import (
	"cmp"
	"context"

	"tidemark/internal/nbd"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/services/journal/internal/writer"
)

// copyChunkBytes is how much of an image is read at a time.
const copyChunkBytes = 1 << 20

// CopyFrom replaces the content of the session's image by that of another image of the same size, through ordinary
// writes. All of them are safe and applied when it returns.
func (s *Session) CopyFrom(ctx context.Context, from *Session, awaitSpace func(bytes uint64) error, progress func(rpc.Progress)) error {
	if err := s.DiscardAll(ctx); err != nil {
		return err
	}
	buffer, objectSize := make([]byte, copyChunkBytes), from.image.ObjectSize()
	err := from.eachAllocated(ctx, func(offset, end uint64, changes *writer.Group) error {
		for ; offset < end; offset += copyChunkBytes {
			piece := buffer[:min(copyChunkBytes, end-offset)]
			if err := awaitSpace(uint64(len(piece))); err != nil {
				return err
			}
			if err := from.ReadAt(ctx, piece, offset); err != nil {
				return err
			}
			s.Write(ctx, piece, offset, false, changes.Add())
		}
		progress(rpc.Progress{Objects: end / objectSize, ObjectsTotal: from.image.Size() / objectSize})
		return nil
	})
	if err != nil {
		return err
	}
	return cmp.Or(s.copy.Tail.Drain(ctx), s.checkIntact(), from.checkIntact())
}

// DiscardAll discards the whole content of the session's image.
func (s *Session) DiscardAll(ctx context.Context) error {
	return s.eachAllocated(ctx, func(offset, end uint64, changes *writer.Group) error {
		s.Zero(ctx, nbd.ZeroRequest{Offset: offset, Length: end - offset}, changes.Add())
		return nil
	})
}

// eachAllocated calls f for each allocated range of the session's image, and waits for the changes that f has
// submitted. Unwritten objects cost nothing.
func (s *Session) eachAllocated(ctx context.Context, f func(offset, end uint64, changes *writer.Group) error) (err error) {
	if err := s.copy.Tail.Drain(ctx); err != nil { // staged writes are in no object yet
		return err
	}
	var changes writer.Group
	defer func() { err = cmp.Or(err, changes.Wait()) }()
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
