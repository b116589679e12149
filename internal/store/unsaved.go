package store

import (
	"errors"
	"maps"
	"syscall"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// failuresTolerated is how many consecutive failures of a file are tolerated. The kernel may have dropped the pages
// that it could not write, so each time the store is reopened and the journal replayed, which repairs a transient
// failure. After one more failure the image is quarantined, and the journal is no longer retained for it. The host
// backs off between openings, for several seconds in all, so a brief outage of the disk costs no image.
const forgiven = 5

// failedFiles counts the consecutive failures of each layer file, across openings.
type failedFiles struct {
	meta    *metadata
	unsaved map[uint32]unsaved // by number; guarded by core.checkpointing
	before  map[uint32]unsaved // failures as loaded at the opening; never changed
	refused *failedWrite       // guarded by core.applying
}

// failedWrite is a failed write, to be recorded when the store is closed.
type failedWrite struct {
	number uint32 // of the file
	until  events.Position
	cause  error
}

// tolerates reports whether an error of an image's file may be transient. The store then fails and must be reopened.
// entry is the entry that failed, and last the last one planned. applying is held.
func (f *failedFiles) forgives(number uint32, entry, last events.Position, cause error) bool {
	before := f.before[number]
	if !errors.Is(cause, syscall.EIO) || before.times >= forgiven && entry <= before.until {
		return false
	}
	f.refused = &failedWrite{number, last, cause}
	return true
}

// recordFailedWrite records the write that has failed the store. checkpointing and applying are held.
func (f *failedFiles) noteRefused() {
	if f.refused != nil {
		_ = f.noteUnsaved(f.refused.number, f.refused.until, f.refused.cause) // on error, one more failure is tolerated
	}
}

// recordFailure durably counts a failure of a file, and returns cause. If the count cannot be stored either, the
// problem is not confined to one file. checkpointing is held.
func (f *failedFiles) noteUnsaved(number uint32, until events.Position, cause error) error {
	if !lasting(cause) {
		return cause
	}
	before := f.unsaved[number]
	f.unsaved[number] = unsaved{before.times + 1, max(until, before.until), cause.Error()[:min(len(cause.Error()), causeMax)]}
	return errors.Join(cause, f.meta.storeUnsaved(f.unsaved))
}

// clearUpTo forgets the failures that a checkpoint at a position proves to be over. checkpointing is held.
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
