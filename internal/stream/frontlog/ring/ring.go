package ring

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/record"
	"tidemark/internal/base/vfs"
)

// ErrFull is returned for a frame that would overwrite one whose message is not safe in the journal yet.
var ErrFull = errors.New("the front log is full")

// Ring is an open ring. Calls of Put must not be concurrent, but the syncs may run concurrently with Put. The other
// methods need exclusive access.
type Ring struct {
	folder *Folder
	header Header
	file   vfs.File
	// next is the offset of the next frame, counted over all laps around the ring. needed are the frames that must not be
	// overwritten, oldest first.
	next   uint64
	needed []frameOffset
	pages  []byte
}

type frameOffset struct{ sequence, at uint64 }

// Number returns the ring's unique number.
func (r *Ring) Number() uint64 { return r.header.Number }

// Put writes a frame, which holds one journal message, into the ring file without syncing it. The frame then survives
// the death of the process, but not yet a power loss. Put returns [ErrFull] if it would overwrite a message that is not
// synced in the journal. After any other error, the frame may or may not be in the file.
func (r *Ring) Put(f Frame) error {
	// The journal is synced up to the sequence f.Safe, so the frames up to there may be overwritten.
	free := slices.IndexFunc(r.needed, func(p frameOffset) bool { return p.sequence > f.Safe })
	if free < 0 {
		free = len(r.needed)
	}
	r.needed = slices.Delete(r.needed, 0, free)

	r.pages = f.encode(r.pages, r.header.Number)
	at := r.next // counted over all laps around the ring, like the offsets in r.needed
	size := uint64(len(r.pages))
	if left := lapBytes - at%lapBytes; size > left {
		at += left // a frame does not wrap around, so it begins the next lap
	}
	overwritesNeeded := len(r.needed) > 0 && at+size > r.needed[0].at+lapBytes
	if overwritesNeeded {
		return ErrFull
	}

	if _, err := r.file.WriteAt(r.pages, int64(pageBytes+at%lapBytes)); err != nil {
		return fmt.Errorf("write to the front log: %w", err)
	}
	r.next = at + size
	r.needed = append(r.needed, frameOffset{f.Sequence, at})
	return nil
}

// Sync makes the frames that were put survive power loss. After an error none is known to be durable.
func (r *Ring) Sync() error {
	if err := vfs.SyncData(r.file); err != nil {
		return fmt.Errorf("sync the front log: %w", err)
	}
	return nil
}

// StartSync starts writeback, to shorten the next Sync. It guarantees nothing.
func (r *Ring) StartSync() { r.file.StartWriteback(0, Bytes) }

// Close closes the file. Unless LeaveReceipt, Remove or Refuse follows, the next start replays its frames into the
// journal.
func (r *Ring) Close() error { return r.file.Close() }

// LeaveReceipt records that the journal has every frame, and is synced.
func (r *Ring) LeaveReceipt() error { return r.folder.leaveReceipt(r.header) }

// Remove deletes the ring. It is called instead of LeaveReceipt when the store no longer records the ring.
func (r *Ring) Remove() error {
	if err := r.folder.dropNote(r.header.Stream); err != nil {
		return err
	}
	return errors.Join(r.folder.remove(r.header.Stream), r.folder.fs.SyncDir(r.folder.path("")))
}

// Refuse keeps the file for an operator, because the journal does not accept its frames.
func (r *Ring) Refuse(why Refusal) error { return r.folder.refuse(r.header.Stream, r.header, why) }

// Sizes, in bytes.
const (
	// Bytes is the size of a ring. A frame is needed only until the journal's next sync, so this is far more than
	// necessary.
	Bytes = 16 << 20
	// pageBytes is what frames are aligned to: a write that a power cut tears harms no frame before it.
	pageBytes = 4 << 10
	// lapBytes is the space for frames: everything after the header's page.
	lapBytes = Bytes - pageBytes

	headerBytes = len(magic) + 1 + 1 + 8 + 8 + 2
	frameBytes  = 8 + 8 + 8 + 8 + 2 + 1 + 3
)

// lengthBits is the size of a frame's field for the length of its message.
const lengthBits = 24

const (
	magic = "tidemark front log\n"
	// format 1 is the same, but has no message of several pieces.
	format = 2
)

// ErrDamaged is returned for a file that cannot be read as a ring.
var ErrDamaged = errors.New("the front log is damaged")

// Header identifies a ring and its stream. It lies in one disk sector, so a power loss leaves the old or the new one.
type Header struct {
	// Number is random, and never zero. Each frame repeats it, so data of a guest cannot pass for a frame.
	Number uint64
	Stream string
	// Created distinguishes the stream from an earlier or later one of the same name.
	Created events.Instant
	// Closed is set when the journal has all frames, synced. The file is then a receipt.
	Closed bool
}

// Frame is one message of a journal, or a piece of one.
type Frame struct {
	Sequence uint64
	// Piece counts the frames of a message from zero. Each is a sealed message that continues the one before, and
	// [events.JoinBatches] makes the journal's message of them.
	Piece uint8
	// Safe is the sequence up to which the journal was synced when the frame was written. Flushed is the sequence up to
	// which all messages were durable, in the journal or the ring. They distinguish damage from the normal losses of a
	// power cut. If Flushed is Sequence, the earlier pieces of this message were durable too.
	Safe, Flushed uint64
	Subject       string
	Message       []byte
}

var order = binary.BigEndian //nolint:gochecknoglobals // it has no state

// sealPages appends the checksum of b, and zeroes up to the end of a page: the kernel need not read a page that is
// written whole.
func sealPages(b []byte) []byte {
	b = record.AppendTrailer(b, 0, 0)
	return append(b, make([]byte, wholePages(len(b))-len(b))...)
}

func wholePages(n int) int { return (n + pageBytes - 1) / pageBytes * pageBytes }

func (h Header) encode() []byte {
	b := append([]byte(magic), format, 0)
	if h.Closed { // it has no frames, so release 0.6.0 may read it
		b = append([]byte(magic), 1, 1)
	}
	b = order.AppendUint64(b, h.Number)
	b = order.AppendUint64(b, uint64(h.Created))
	b = order.AppendUint16(b, uint16(len(h.Stream)))
	return sealPages(append(b, h.Stream...))
}

// Is reports whether a file begins like a ring.
func Is(beginning []byte) bool { return bytes.HasPrefix(beginning, []byte(magic)) }

// decodeHeader decodes the first page of a file; the package comment has the layout.
func decodeHeader(file []byte) (Header, error) {
	if len(file) < pageBytes || !Is(file) {
		return Header{}, fmt.Errorf("%w: it has no header", ErrDamaged)
	}
	fields := file[len(magic):]
	end := uint64(headerBytes) + uint64(order.Uint16(fields[18:]))
	switch {
	case !record.HasTrailer(file[:pageBytes], end, 0):
		return Header{}, fmt.Errorf("%w: the checksum of its header is wrong", ErrDamaged)
	case fields[0] < 1 || fields[0] > format:
		return Header{}, fmt.Errorf("front log of format %d: %w", fields[0], events.ErrFormat)
	}
	return Header{
		Closed:  fields[1] != 0,
		Number:  order.Uint64(fields[2:]),
		Created: events.Instant(order.Uint64(fields[10:])),
		Stream:  string(file[headerBytes:end]),
	}, nil
}

// encode returns the frame as it is stored, padded to whole pages. ring is the number of the ring. The result reuses
// b's memory.
func (f Frame) encode(b []byte, ring uint64) []byte {
	b = order.AppendUint64(b[:0], ring)
	b = order.AppendUint64(b, f.Sequence)
	b = order.AppendUint64(b, f.Safe)
	b = order.AppendUint64(b, f.Flushed)
	b = order.AppendUint16(b, uint16(len(f.Subject)))
	b = order.AppendUint32(b, uint32(f.Piece)<<lengthBits|uint32(len(f.Message)))
	return sealPages(append(append(b, f.Subject...), f.Message...))
}

// decodeFrame returns the frame at the start of pages, and its padded size in bytes. The size is zero if pages do not
// begin with an intact frame that carries the ring number given in ring.
func decodeFrame(pages []byte, ring uint64) (Frame, int) {
	if len(pages) < frameBytes || order.Uint64(pages) != ring {
		return Frame{}, 0
	}
	messageAt := frameBytes + uint64(order.Uint16(pages[32:])) // after the subject
	end := messageAt + uint64(order.Uint32(pages[34:])%(1<<lengthBits))
	if end-messageAt > events.MessageBytesMax || !record.HasTrailer(pages, end, 0) {
		return Frame{}, 0
	}
	f := Frame{
		Sequence: order.Uint64(pages[8:]),
		Piece:    pages[34],
		Safe:     order.Uint64(pages[16:]),
		Flushed:  order.Uint64(pages[24:]),
		Subject:  string(pages[frameBytes:messageAt]),
		Message:  pages[messageAt:end:end],
	}
	return f, wholePages(int(end) + record.TrailerBytes)
}

// Decode returns the header of a ring file and all its intact frames, sorted by sequence, with pieces joined; see [join]. That
// includes old frames that have not been overwritten yet. The frames may share memory with file. Decode scans every page,
// because the format deliberately has no pointer to the newest frame, which could be stale after a crash.
func Decode(file []byte) (Header, []Frame, error) {
	h, err := decodeHeader(file)
	if err != nil || h.Closed {
		return h, nil, err
	}
	var frames []Frame
	for at := pageBytes; at < len(file); {
		f, n := decodeFrame(file[at:], h.Number)
		if n > 0 {
			frames = append(frames, f)
		}
		at += max(n, pageBytes)
	}
	slices.SortFunc(frames, func(a, b Frame) int {
		return cmp.Or(cmp.Compare(a.Sequence, b.Sequence), cmp.Compare(a.Piece, b.Piece))
	})
	if len(file) != Bytes {
		err = fmt.Errorf("%w: it has %d bytes, not %d", ErrDamaged, len(file), Bytes)
	}
	return h, join(frames), err
}

// join replaces the pieces of each message by one frame, from the first piece up to one that is missing. The pieces after that
// stay as they are. frames are sorted.
func join(frames []Frame) (joined []Frame) {
	for len(frames) > 0 {
		f := frames[0]
		pieces := [][]byte{f.Message}
		for n := 1; f.Piece == 0 && n < len(frames) && continuesAs(n, frames[n-1], frames[n]); n++ {
			pieces = append(pieces, frames[n].Message)
			f.Safe, f.Flushed = frames[n].Safe, frames[n].Flushed
		}
		if len(pieces) > 1 {
			f.Message = events.JoinBatches(nil, pieces)
		}
		joined = append(joined, f)
		frames = frames[len(pieces):]
	}
	return joined
}

// continuesAs reports whether next follows previous in one message, as its piece with the number n.
func continuesAs(n int, previous, next Frame) bool {
	return next.Sequence == previous.Sequence && int(next.Piece) == n && events.Joinable(previous.Message, next.Message)
}
