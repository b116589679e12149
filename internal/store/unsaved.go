package store

import (
	"errors"
	"maps"
	"syscall"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// forgiven is how often in a row a disk may fail a file. The system may have dropped what it could
// not write, so the copy is opened again each time, and the journal replayed: that cures what has
// passed. If the disk fails the file once more, its image is set aside, and the journal no longer
// kept for it. Whoever opens the copy waits longer each time, several seconds in all: a disk
// that was away for a moment costs no image.
const forgiven = 5

// failedFiles counts how often in a row the disk has failed each file of a layer, across openings.
type failedFiles struct {
	meta    *metadata
	unsaved map[uint32]unsaved // by number; guarded by core.checkpointing
	before  map[uint32]unsaved // unsaved as it was at the opening; never changed
	refused *failedWrite       // guarded by core.applying
}

// failedWrite is a write that the disk has failed, to be noted when the copy is closed.
type failedWrite struct {
	number uint32 // of the file
	until  events.Position
	cause  error
}

// forgives reports whether an error of an image's file may pass: the copy fails then, and has to
// be opened again. entry is the one that could not be applied, last the last one planned.
// applying is held.
func (f *failedFiles) forgives(number uint32, entry, last events.Position, cause error) bool {
	before := f.before[number]
	if !errors.Is(cause, syscall.EIO) || before.times >= forgiven && entry <= before.until {
		return false
	}
	f.refused = &failedWrite{number, last, cause}
	return true
}

// noteRefused notes the write because of which the copy has failed. Both checkpointing and
// applying are held.
func (f *failedFiles) noteRefused() {
	if f.refused != nil {
		_ = f.noteUnsaved(f.refused.number, f.refused.until, f.refused.cause) // else it is forgiven once more
	}
}

// noteUnsaved notes that the disk has failed a file, and returns why. checkpointing is held. What
// cannot be noted either is no matter of one file.
func (f *failedFiles) noteUnsaved(number uint32, until events.Position, cause error) error {
	if !lasting(cause) {
		return cause
	}
	before := f.unsaved[number]
	f.unsaved[number] = unsaved{before.times + 1, max(until, before.until), cause.Error()[:min(len(cause.Error()), causeMax)]}
	return errors.Join(cause, f.meta.storeUnsaved(f.unsaved))
}

// saved forgets what a checkpoint at a position shows to have passed. checkpointing is held.
func (f *failedFiles) saved(at events.Position) {
	maps.DeleteFunc(f.unsaved, func(_ uint32, u unsaved) bool { return u.until <= at })
}

// load reads which files could not be synced.
func (f *failedFiles) load(tx *bbolt.Tx) error {
	f.unsaved = make(map[uint32]unsaved)
	if tx.Bucket([]byte(bucketReplica)).Get([]byte(keyUnsaved)) == nil {
		return nil
	}
	d, err := record(tx, bucketReplica, keyUnsaved)
	if err != nil {
		return err
	}
	for range d.count() {
		f.unsaved[d.uint32()] = unsaved{d.uint(), events.Position(d.uint()), d.string()}
	}
	if !d.finish() {
		return corrupt("what the metadata say of files that could not be synced is damaged")
	}
	f.before = maps.Clone(f.unsaved)
	return nil
}
