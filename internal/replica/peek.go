package replica

import (
	"errors"
	"fmt"
	"path/filepath"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/vfs"
)

// Peek returns whose copy the replica in a folder is, and the tags of its history as of its last
// checkpoint, without opening or changing it. Its errors are those of [Open].
func Peek(fsys vfs.FS, dir string) (id Identity, tags []events.TagClaimed, err error) {
	id, tags, err = peek(fsys, dir)
	if err != nil {
		err = fmt.Errorf("look into the replica in %s: %w", dir, err)
	}
	return id, tags, err
}

func peek(fsys vfs.FS, dir string) (id Identity, tags []events.TagClaimed, err error) {
	if err := demandReplica(fsys, dir); err != nil {
		return id, nil, err
	}
	lock, err := takeLock(fsys, dir)
	if err != nil {
		return id, nil, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	path := filepath.Join(dir, metaName)
	defer func() { err = confirmDamage(path, err) }()
	meta, err := openMetadata(path)
	if err != nil {
		return id, nil, err
	}
	defer func() { err = errors.Join(err, meta.close()) }()
	var p progress
	err = meta.view(func(tx *bbolt.Tx) error {
		d, err := record(tx, bucketReplica, keyIdentity)
		if err != nil {
			return err
		}
		if id = d.identity(); !d.finish() {
			return corrupt("the identity in the metadata is damaged")
		}
		if d, err = record(tx, bucketReplica, keyState); err != nil {
			return err
		}
		return p.loadTags(tx, d.state().tags)
	})
	return id, p.tags, err
}
