package store

import (
	"errors"
	"fmt"
	"path/filepath"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// Summary is a store's state according to its last checkpoint and its markers.
type Summary struct {
	Identity Identity
	Tags     []events.TagClaimed
	// Committed is the checkpoint, and Sequence that of its message in the journal.
	Committed events.Mark
	Sequence  uint64
	// Safe and SafeSequence are the results of [Markers.RecordedSafe].
	Safe         events.Mark
	SafeSequence uint64
	// Syncing is set during a first sync. After one, the store is consistent only from Reach on.
	Syncing bool
	Reach   events.Position
}

// Peek returns the identity of the store in a folder and its tags as of the last checkpoint, without opening or
// changing it. Its errors are those of [Open].
func Peek(fsys vfs.FS, dir string) (id Identity, tags []events.TagClaimed, err error) {
	s, err := Summarize(fsys, dir)
	return s.Identity, s.Tags, err
}

// Summarize is [Peek], and also returns the store's place in its journal.
func Summarize(fsys vfs.FS, dir string) (Summary, error) {
	s, err := peek(fsys, dir)
	if err != nil {
		err = fmt.Errorf("look into the replica in %s: %w", dir, err)
	}
	return s, err
}

func peek(fsys vfs.FS, dir string) (s Summary, err error) {
	if err := demandReplica(fsys, dir); err != nil {
		return s, err
	}
	lock, err := takeLock(fsys, dir)
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	path := filepath.Join(dir, metaName)
	defer func() { err = confirmDamage(path, err) }()
	meta, err := openMetadata(path)
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, meta.close()) }()
	var p progress
	err = meta.view(func(tx *bbolt.Tx) error {
		d, err := record(tx, bucketReplica, keyIdentity)
		if err != nil {
			return err
		}
		if s.Identity = d.identity(); !d.finish() {
			return corrupt("the identity in the metadata is damaged")
		}
		if d, err = record(tx, bucketReplica, keyState); err != nil {
			return err
		}
		state := d.state()
		s.Committed, s.Sequence, s.Syncing, s.Reach = state.commit.mark, state.commit.seq, state.syncing, state.reach
		return p.loadTags(tx, state.tags)
	})
	if s.Tags = p.tags; err != nil {
		return s, err
	}
	notes := newNotes(fsys, dir)
	err = notes.load()
	s.Safe, s.SafeSequence = notes.NotedSafe()
	return s, errors.Join(err, notes.close())
}
