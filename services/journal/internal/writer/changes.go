package writer

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

// splitWrite splits a write into changes of one entry each. Each carries at most Settings.PayloadBytes of data, unless
// that would take more than [events.PartsMax] entries, in which case the parts are larger.
func (w *Writer) splitWrite(image *store.Image, offset uint64, data []byte, durable bool) []Change {
	partBytes := max(w.settings.PayloadBytes, (len(data)+events.PartsMax-1)/events.PartsMax)
	parts := make([]Change, 0, (len(data)+partBytes-1)/partBytes)
	for len(data) > 0 {
		n := min(len(data), partBytes)
		parts = append(parts, writeChange(image, offset, data[:n], durable))
		data = data[n:]
		offset += uint64(n)
	}
	return parts
}

func writeChange(image *store.Image, offset uint64, data []byte, durable bool) Change {
	return Change{
		Image:  image,
		Event:  events.Written{Image: image.ID(), Offset: offset, Data: data},
		Offset: offset, Length: uint64(len(data)), Bytes: len(data), Durable: durable,
	}
}

// SplitZero splits a discard or a zeroing into entries, each of at most [events.ObjectsPerEntryMax] objects.
func SplitZero(image *store.Image, offset, length uint64, discard, durable bool) []Change {
	step := events.ObjectsPerEntryMax * image.ObjectSize()
	parts := make([]Change, 0, (offset%step+length+step-1)/step)
	for length > 0 {
		n := min(length, step-offset%step)
		var event events.Event
		if discard {
			event = events.Discarded{Image: image.ID(), Offset: offset, Length: n}
		} else {
			event = events.Zeroed{Image: image.ID(), Offset: offset, Length: n}
		}
		parts = append(parts, Change{Image: image, Event: event, Offset: offset, Length: n, Durable: durable})
		offset += n
		length -= n
	}
	return parts
}

// SplitFill splits a fill into entries, each with a whole number of patterns.
func SplitFill(image *store.Image, offset, length uint64, pattern []byte) []Change {
	unit := uint64(len(pattern))
	stepMax := min(fillStepBytes, (events.ObjectsPerEntryMax-1)*image.ObjectSize()) // an unaligned range touches one more object
	step := max(unit, stepMax/unit*unit)
	parts := make([]Change, 0, (length+step-1)/step)
	for length > 0 {
		n := min(length, step)
		parts = append(parts, Change{
			Image: image, Event: events.PatternWritten{Image: image.ID(), Offset: offset, Length: n, Pattern: pattern},
			Offset: offset, Length: n, Bytes: len(pattern),
		})
		offset += n
		length -= n
	}
	return parts
}

// Split returns the changes that apply a data event from another journal to an image. The range is clipped to the
// image, so there may be none. The event is validated as untrusted input.
func (w *Writer) Split(image *store.Image, event events.Event) ([]Change, error) {
	_, offset, length, _ := events.Range(event)
	size := image.Size()
	if length == 0 || offset+length < offset {
		return nil, fault.New(fault.Corrupt, "%d bytes at %d are not a valid range", length, offset)
	}
	if offset >= size {
		return nil, nil
	}
	length = min(length, size-offset)
	switch e := event.(type) {
	case events.Written:
		return w.splitWrite(image, offset, e.Data[:length], false), nil
	case events.Discarded:
		return SplitZero(image, offset, length, true, false), nil
	case events.Zeroed:
		return SplitZero(image, offset, length, false, false), nil
	case events.PatternWritten:
		unit := uint64(len(e.Pattern))
		validPattern := unit > 0 && unit <= uint64(w.settings.PayloadBytes) && e.Length%unit == 0
		if !validPattern || length > FillBytesMax {
			return nil, fault.New(fault.Corrupt, "a pattern of %d bytes does not fill %d", unit, e.Length)
		}
		// Clipping may have cut the last pattern short. That rest becomes a plain write.
		whole := length / unit * unit
		parts := SplitFill(image, offset, whole, e.Pattern)
		return append(parts, w.splitWrite(image, offset+whole, e.Pattern[:length-whole], false)...), nil
	case events.CompareWritten:
		if len(e.Compare) != len(e.Data) || len(e.Data) > events.ComparedMax {
			return nil, fault.New(fault.Corrupt, "a comparison of %d bytes writes %d", len(e.Compare), len(e.Data))
		}
		return []Change{compareChange(image, offset, e.Compare[:length], e.Data[:length])}, nil
	}
	return nil, fault.New(fault.Usage, "an event of type %T cannot be imported", event)
}

// compareChange returns the change for a compare-and-write. The caller does the comparison.
func compareChange(image *store.Image, offset uint64, compare, data []byte) Change {
	return Change{
		Image:  image,
		Event:  events.CompareWritten{Image: image.ID(), Offset: offset, Compare: compare, Data: data},
		Offset: offset, Length: uint64(len(data)), Bytes: 2 * len(data),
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
func (w *Writer) Write(ctx context.Context, image *store.Image, offset uint64, data []byte, durable bool, done func(error)) {
	if len(data) <= w.settings.PayloadBytes {
		w.Submit(ctx, writeChange(image, offset, data, durable), done)
		return
	}
	w.SubmitRun(ctx, w.splitWrite(image, offset, data, durable), done)
}

// ExpectMore is called before a write whose client has already sent another one; see [frontlog.Log.ExpectMore].
func (w *Writer) ExpectMore() {
	if w.front != nil {
		w.front.ExpectMore()
	}
}

// FillBytesMax bounds the bytes that one request fills. A fill is one run, and later changes wait until it is applied.
const FillBytesMax = 1 << 30

// fillStepBytes bounds the bytes that one entry fills.
const fillStepBytes = 16 << 20

// CompareAndWrite writes data if the range contains want. It pauses the writer from the comparison until the write is
// placed, so that no other change comes between. It calls done once, when the write is logged or has failed.
func (w *Writer) CompareAndWrite(ctx context.Context, image *store.Image, offset uint64, want, data []byte, done func(error)) {
	c := compareChange(image, offset, want, data)
	size := c.size()
	if err := w.reserveChange(ctx, &c, size, 0, w.applier.Reserve); err != nil {
		done(err)
		return
	}
	err := w.Pause() // afterwards all earlier changes are logged, and so visible to readers
	if err == nil {
		if err = Compare(image, offset, want); err == nil {
			// A non-nil abort flag tells enqueueRun that this caller has paused the writer, so it must not wait for Resume.
			err = w.enqueueRun([]Change{c}, size, new(atomic.Bool), done)
		}
		w.Resume()
	}
	if err != nil {
		w.applier.Release(size)
		done(err)
	}
}

// Compare returns an error with the code [fault.VersionMismatch] unless the image contains want at offset.
func Compare(image *store.Image, offset uint64, want []byte) error {
	found := make([]byte, len(want))
	if _, err := image.ReadAt(found, int64(offset)); err != nil {
		return err
	}
	if !bytes.Equal(found, want) {
		return fault.New(fault.VersionMismatch, "the image holds something else at %d", offset)
	}
	return nil
}

// Group waits for several submitted changes, so that many can share a message. The zero value is ready to use.
type Group struct {
	pending sync.WaitGroup
	failure atomic.Pointer[error] // the first
}

// Add returns the completion callback for one more change.
func (g *Group) Add() (done func(error)) {
	g.pending.Add(1)
	return func(err error) {
		if err != nil {
			g.failure.CompareAndSwap(nil, &err)
		}
		g.pending.Done()
	}
}

// Wait returns when all changes have completed, with the first error.
func (g *Group) Wait() error {
	g.pending.Wait()
	if err := g.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Failed reports whether a change has failed so far.
func (g *Group) Failed() bool { return g.failure.Load() != nil }

// Change is one data event on a range of an image. It becomes one entry.
type Change struct {
	Image   *store.Image
	Event   events.Event
	Offset  uint64 // bytes
	Length  uint64 // bytes, at least 1
	Bytes   int    // of data
	growth  int    // see [Writer.growth]; set when the change is submitted
	Durable bool   // complete only once it survives a power loss
	// Replayed is set if a gateway or a restore repeats an earlier change. That is no sign of a running guest; see [Latch].
	Replayed bool
	// Guard is set for the request of a gateway or a program.
	Guard Guard
}

// size returns an upper bound for the size of the change's entry, in bytes.
func (c *Change) size() int {
	_, count := store.Objects(c.Offset, c.Length, c.Image.ObjectSize())
	size := entryOverhead + c.Bytes + int(count)*versionBytes
	if c.Guard != nil {
		size += requestBytes
	}
	return size
}
