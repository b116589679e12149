package ring

import (
	"errors"
	"fmt"
	"slices"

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
	// next is where the next frame goes, counted over all laps; needed are the frames that may not be overwritten,
	// oldest first.
	next   uint64
	needed []frameOffset
	pages  []byte
}

type frameOffset struct{ sequence, at uint64 }

// Number returns the ring's unique number.
func (r *Ring) Number() uint64 { return r.header.Number }

// Put writes a frame: it survives the death of the process. After any error but [ErrFull] it may be there or not.
func (r *Ring) Put(f Frame) error {
	free := slices.IndexFunc(r.needed, func(p frameOffset) bool { return p.sequence > f.Safe })
	if free < 0 {
		free = len(r.needed)
	}
	r.needed = slices.Delete(r.needed, 0, free)
	r.pages = f.encode(r.pages, r.header.Number)
	at, size := r.next, uint64(len(r.pages))
	if left := lapBytes - at%lapBytes; size > left {
		at += left
	}
	if len(r.needed) > 0 && at+size > r.needed[0].at+lapBytes {
		return ErrFull
	}
	if _, err := r.file.WriteAt(r.pages, int64(pageBytes+at%lapBytes)); err != nil {
		return fmt.Errorf("write to the front log: %w", err)
	}
	r.next, r.needed = at+size, append(r.needed, frameOffset{f.Sequence, at})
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

// Close closes the file. Unless one of the methods below follows, the next start replays its frames into the journal.
func (r *Ring) Close() error { return r.file.Close() }

// LeaveReceipt records that the journal has every frame, and is synced.
func (r *Ring) LeaveReceipt() error { return r.folder.leaveReceipt(r.header) }

// Remove replaces LeaveReceipt where no receipt is needed.
func (r *Ring) Remove() error {
	return errors.Join(r.folder.remove(r.header.Stream), r.folder.fs.SyncDir(r.folder.path("")))
}

// Refuse keeps the file for an operator, because the journal does not accept its frames.
func (r *Ring) Refuse(why Refusal) error { return r.folder.refuse(r.header.Stream, r.header, why) }
