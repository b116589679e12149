package store

import (
	"bytes"
	"encoding/binary"
	"errors"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// commit is what a checkpoint stores, in one transaction.
type commit struct {
	state          state
	identity       Identity
	resync         resync
	tags           []events.TagClaimed // new ones
	images         []ImageRecord
	snapshots      []SnapshotRecord
	layers         []layerRecord
	operations     []Operation // new ones
	goneImages     []events.ImageID
	goneSnapshots  []events.SnapshotID
	goneLayers     []LayerID
	goneOperations []events.Position
	goneTags       []events.Tag
	newJournal     bool
	aside          []AsideImage
	trash          []byte                // the encoded record; nil: unchanged
	ledger         func(*bbolt.Tx) error // stores jobs and restore points; nil: unchanged
	clients        func(*bbolt.Tx) error // the same for the client table
	unsaved        map[uint32]unsaved
	goneFiles      []uint32
	goneObjects    []objectKey
	objects        []objectRecord // sorted by key
}

type objectRecord struct {
	key    objectKey
	record []byte // sealed
}

func (m *metadata) store(c *commit) error {
	return guarded("write metadata", func() error {
		return m.db.Update(func(tx *bbolt.Tx) error {
			if err := c.storeObjects(tx.Bucket([]byte(bucketObjects))); err != nil {
				return err
			}
			if err := c.storeGone(tx); err != nil {
				return err
			}
			if err := c.storeHistory(tx); err != nil {
				return err
			}
			for _, store := range []func(*bbolt.Tx) error{c.ledger, c.clients} {
				if store == nil {
					continue
				}
				if err := store(tx); err != nil {
					return err
				}
			}
			if err := c.storeRecords(tx); err != nil {
				return err
			}
			if err := errors.Join(c.storeAside(tx), c.storeTrash(tx), putUnsaved(tx, c.unsaved)); err != nil {
				return err
			}
			if err := putIdentity(tx, c.identity); err != nil {
				return err
			}
			if err := put(tx, bucketReplica, []byte(keyResync), appendResync([]byte{recordVersion}, c.resync)); err != nil {
				return err
			}
			return put(tx, bucketReplica, []byte(keyState), appendState([]byte{recordVersion}, c.state))
		})
	})
}

// storeGone deletes the records of removed images, snapshots and layers, and of finished operations.
func (c *commit) storeGone(tx *bbolt.Tx) error {
	if err := deleteNumbers(tx, bucketImages, c.goneImages); err != nil {
		return err
	}
	if err := deleteNumbers(tx, bucketSnapshots, c.goneSnapshots); err != nil {
		return err
	}
	if err := deleteNumbers(tx, bucketLayers, c.goneLayers); err != nil {
		return err
	}
	for _, started := range c.goneOperations {
		if err := tx.Bucket([]byte(bucketOperations)).Delete(keyOfPosition(started)); err != nil {
			return err
		}
	}
	return nil
}

func deleteNumbers[N ~uint32](tx *bbolt.Tx, bucket string, numbers []N) error {
	for _, n := range numbers {
		if err := tx.Bucket([]byte(bucket)).Delete(keyOfNumber(uint32(n))); err != nil {
			return err
		}
	}
	return nil
}

// storeRecords writes all new or changed records except those of objects.
func (c *commit) storeRecords(tx *bbolt.Tx) error {
	for _, t := range c.tags {
		msg, _ := t.Encode(t.Mark.Time)
		if err := put(tx, bucketTags, keyOfNumber(uint32(t.Tag)), append([]byte{recordVersion}, msg...)); err != nil {
			return err
		}
	}
	for _, img := range c.images {
		if err := put(tx, bucketImages, keyOfNumber(uint32(img.ID)), appendGraftedImage([]byte{recordVersion}, img)); err != nil {
			return err
		}
	}
	for _, s := range c.snapshots {
		if err := put(tx, bucketSnapshots, keyOfNumber(uint32(s.ID)), appendSnapshot([]byte{recordVersion}, s)); err != nil {
			return err
		}
	}
	for _, l := range c.layers {
		if err := put(tx, bucketLayers, keyOfNumber(uint32(l.ID)), appendLayer([]byte{recordVersion}, l)); err != nil {
			return err
		}
	}
	for _, o := range c.operations {
		if err := put(tx, bucketOperations, keyOfPosition(o.Started), appendOperation([]byte{recordVersion}, o)); err != nil {
			return err
		}
	}
	return nil
}

// bulkObjects is the number of object records from which a commit is taken for the initial fill of a layer or a fork.
// Those arrive in key order, so pages need little space for later insertions.
const bulkObjects = 16 << 10

func (c *commit) storeObjects(b *bbolt.Bucket) error {
	if len(c.objects) >= bulkObjects {
		b.FillPercent = 0.9
	}
	for _, file := range c.goneFiles {
		prefix := keyOfNumber(file)
		cursor := b.Cursor()
		// Delete leaves the cursor in an unreliable place, so seek again each time.
		for k, _ := cursor.Seek(prefix); bytes.HasPrefix(k, prefix); k, _ = cursor.Seek(prefix) {
			if err := cursor.Delete(); err != nil {
				return err
			}
		}
	}
	for _, key := range c.goneObjects {
		if err := b.Delete(key[:]); err != nil {
			return err
		}
	}
	for i := range c.objects {
		if err := b.Put(c.objects[i].key[:], c.objects[i].record); err != nil {
			return err
		}
	}
	return nil
}

// keyNewJournal is set while the store's journal is to be replaced by an empty one. See [Store.Rewind].
const keyNewJournal = "new_journal"

// storeHistory stores the changes made by [Store.Rewind].
func (c *commit) storeHistory(tx *bbolt.Tx) error {
	if err := deleteNumbers(tx, bucketTags, c.goneTags); err != nil {
		return err
	}
	if !c.newJournal {
		return tx.Bucket([]byte(bucketReplica)).Delete([]byte(keyNewJournal))
	}
	return put(tx, bucketReplica, []byte(keyNewJournal), []byte{recordVersion})
}

// keyQuarantine is the record of the quarantined images. It is missing while there are none, and in stores of release
// 0.1.0.
const keyAside = "aside"

func (c *commit) storeAside(tx *bbolt.Tx) error {
	if len(c.aside) == 0 {
		return tx.Bucket([]byte(bucketReplica)).Delete([]byte(keyAside))
	}
	return put(tx, bucketReplica, []byte(keyAside), appendAside([]byte{recordVersion}, c.aside))
}

// keyTrash is the record of the trash. It is missing if the trash was never enabled, and in stores of release 0.1.0.
const keyTrash = "trash"

func (c *commit) storeTrash(tx *bbolt.Tx) error {
	if c.trash == nil {
		return nil
	}
	return put(tx, bucketReplica, []byte(keyTrash), c.trash)
}

// keyFileFailures is the record of the files with failed writes or syncs. It is missing while there are none, and in
// stores of release 0.1.0.
const keyUnsaved = "unsaved"

func (m *metadata) storeUnsaved(all map[uint32]unsaved) error {
	return guarded("write metadata", func() error {
		return m.db.Update(func(tx *bbolt.Tx) error { return putUnsaved(tx, all) })
	})
}

func putUnsaved(tx *bbolt.Tx, all map[uint32]unsaved) error {
	if len(all) == 0 {
		return tx.Bucket([]byte(bucketReplica)).Delete([]byte(keyUnsaved))
	}
	b := binary.AppendUvarint([]byte{recordVersion}, uint64(len(all)))
	for number, u := range all {
		for _, v := range []uint64{uint64(number), u.times, uint64(u.until)} {
			b = binary.AppendUvarint(b, v)
		}
		b = appendString(b, u.cause)
	}
	return put(tx, bucketReplica, []byte(keyUnsaved), b)
}
