package journal

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

// writing divides a write into entries, larger ones than the settings ask for where it
// would take more of them than one change may have.
func (w *writer) writing(image *store.Image, offset uint64, data []byte, safe bool) []change {
	most := max(w.settings.PayloadBytes, (len(data)+events.PartsMax-1)/events.PartsMax)
	parts := make([]change, 0, (len(data)+most-1)/most)
	for len(data) > 0 {
		n := min(len(data), most)
		parts = append(parts, writeOf(image, offset, data[:n], safe))
		data, offset = data[n:], offset+uint64(n)
	}
	return parts
}

// writeOf is a write of at most the payload of one entry.
func writeOf(image *store.Image, offset uint64, data []byte, safe bool) change {
	return change{
		image:  image,
		event:  events.Written{Image: image.ID(), Offset: offset, Data: data},
		offset: offset, length: uint64(len(data)), bytes: len(data), safe: safe,
	}
}

// zeroing divides a range into entries, each of no more objects than one can name. event
// makes the event of each.
func zeroing(image *store.Image, offset, length uint64, discard, safe bool) []change {
	step := events.ObjectsPerEntryMax * image.ObjectSize()
	parts := make([]change, 0, (offset%step+length+step-1)/step)
	for length > 0 {
		n := min(length, step-offset%step)
		var event events.Event
		if discard {
			event = events.Discarded{Image: image.ID(), Offset: offset, Length: n}
		} else {
			event = events.Zeroed{Image: image.ID(), Offset: offset, Length: n}
		}
		parts = append(parts, change{image: image, event: event, offset: offset, length: n, safe: safe})
		offset, length = offset+n, length-n
	}
	return parts
}

// filling divides a fill into entries, each of whole patterns.
func filling(image *store.Image, offset, length uint64, pattern []byte) []change {
	unit := uint64(len(pattern))
	step := max(unit, min(fillStepBytes, (events.ObjectsPerEntryMax-1)*image.ObjectSize())/unit*unit)
	parts := make([]change, 0, (length+step-1)/step)
	for length > 0 {
		n := min(length, step)
		parts = append(parts, change{
			image: image, event: events.PatternWritten{Image: image.ID(), Offset: offset, Length: n, Pattern: pattern},
			offset: offset, length: n, bytes: len(pattern),
		})
		offset, length = offset+n, length-n
	}
	return parts
}

// changes returns what makes an event of another journal true of an image here. A range
// is cut at the image's end; nothing is left of one beyond it. The event is checked like
// anything from outside.
func (w *writer) changes(image *store.Image, event events.Event) ([]change, error) {
	_, offset, length, _ := events.Range(event)
	size := image.Size()
	if length == 0 || offset+length < offset {
		return nil, fault.New(fault.Corrupt, "%d bytes at %d are no range", length, offset)
	}
	if offset >= size {
		return nil, nil
	}
	length = min(length, size-offset)
	switch e := event.(type) {
	case events.Written:
		return w.writing(image, offset, e.Data[:length], false), nil
	case events.Discarded:
		return zeroing(image, offset, length, true, false), nil
	case events.Zeroed:
		return zeroing(image, offset, length, false, false), nil
	case events.PatternWritten:
		unit := uint64(len(e.Pattern))
		if unit == 0 || unit > uint64(w.settings.PayloadBytes) || e.Length%unit != 0 || length > fillBytesMax {
			return nil, fault.New(fault.Corrupt, "a pattern of %d bytes does not fill %d", unit, e.Length)
		}
		whole := length / unit * unit
		parts := filling(image, offset, whole, e.Pattern)
		return append(parts, w.writing(image, offset+whole, e.Pattern[:length-whole], false)...), nil
	case events.CompareWritten:
		if len(e.Compare) != len(e.Data) || len(e.Data) > events.ComparedMax {
			return nil, fault.New(fault.Corrupt, "a comparison of %d bytes writes %d", len(e.Compare), len(e.Data))
		}
		return []change{comparing(image, offset, e.Compare[:length], e.Data[:length])}, nil
	}
	return nil, fault.New(fault.Usage, "an import holds changes and facts, not %T", event)
}

// comparing is a write that was found to be allowed.
func comparing(image *store.Image, offset uint64, compare, data []byte) change {
	return change{
		image:  image,
		event:  events.CompareWritten{Image: image.ID(), Offset: offset, Compare: compare, Data: data},
		offset: offset, length: uint64(len(data)), bytes: 2 * len(data),
	}
}

// Guard makes a single change conditional on the versions of its objects. Its methods are called under the writer's lock.
type Guard interface {
	// Admit decides whether the change may take position, where its objects have the given versions. It must not
	// retain versions. After it has returned nil, the change is placed.
	Admit(position events.Position, versions []events.Position) error
	// Admitted returns the fields of the admitted entry. version differs from the position only for a replayed request.
	Admitted() (request events.Request, version events.Position, before []events.Position)
}

// Write submits data as one change, or as a run if one entry cannot hold it. See [Writer.Submit] for done.
func (w *writer) Write(ctx context.Context, image *store.Image, offset uint64, data []byte, safe bool, done func(error)) {
	if len(data) <= w.settings.PayloadBytes {
		w.submit(ctx, writeOf(image, offset, data, safe), done)
		return
	}
	w.submitRun(ctx, w.writing(image, offset, data, safe), done)
}

// fillBytesMax bounds what one request fills, in bytes: it is one change, and what
// follows it waits until it is applied.
const fillBytesMax = 1 << 30

// fillStepBytes is how much one entry fills at most, in bytes.
const fillStepBytes = 16 << 20

// compareWrite has the directory to itself from the comparison until the write has its
// place, so that no other comes between. done is called once when it is logged, or not.
func (w *writer) compareWrite(ctx context.Context, image *store.Image, offset uint64, want, data []byte, done func(error)) {
	c := comparing(image, offset, want, data)
	size := c.size()
	if err := w.letIn(ctx, c.use(), size, 0, w.tail.Room); err != nil {
		done(err)
		return
	}
	err := w.pause() // everything before is logged, and so shown to readers
	if err == nil {
		if err = compare(image, offset, want); err == nil {
			err = w.enqueueRun([]change{c}, size, new(atomic.Bool), done)
		}
		w.resume()
	}
	if err != nil {
		w.tail.Return(size)
		done(err)
	}
}

func compare(image *store.Image, offset uint64, want []byte) error {
	found := make([]byte, len(want))
	if _, err := image.ReadAt(found, int64(offset)); err != nil {
		return err
	}
	if !bytes.Equal(found, want) {
		return fault.New(fault.VersionMismatch, "the image holds something else at %d", offset)
	}
	return nil
}

// underWay counts changes that are on their way to the log, so that many share a message.
type underWay struct {
	logging sync.WaitGroup
	failure atomic.Pointer[error] // the first
}

// add returns what completes one more change.
func (u *underWay) add() (done func(error)) {
	u.logging.Add(1)
	return func(err error) {
		if err != nil {
			u.failure.CompareAndSwap(nil, &err)
		}
		u.logging.Done()
	}
}

func (u *underWay) wait() error {
	u.logging.Wait()
	if err := u.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Failed reports whether a change has failed so far.
func (u *underWay) Failed() bool { return u.failure.Load() != nil }
