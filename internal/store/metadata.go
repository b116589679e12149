package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// Buckets and keys of the metadata.
const (
	bucketReplica    = "replica"    // keyIdentity, keyState, keyResync, keyFrontLog
	bucketTags       = "tags"       // tag, 4 bytes: the claim as the journal holds it
	bucketImages     = "images"     // image, 4 bytes
	bucketSnapshots  = "snapshots"  // snapshot, 4 bytes
	bucketLayers     = "layers"     // layer, 4 bytes
	bucketOperations = "operations" // position of the start, 8 bytes: the start as the journal holds it
	bucketObjects    = "objects"    // file of the layer, 4 bytes; index, 8 bytes
	keyIdentity      = "identity"
	keyState         = "state"
	keyResync        = "resync"    // missing until the first checkpoint
	keyFrontLog      = "front-log" // the number of a ring that may hold writes which the journal lacks
)

func buckets() []string {
	return []string{
		bucketReplica, bucketTags, bucketImages, bucketSnapshots, bucketLayers, bucketOperations, bucketObjects,
	}
}

const (
	metadataMode = 0o640
	// metadataMin is the size of a new bbolt file: four pages. The file never shrinks.
	metadataMin = 4 * 4096
	// lockTimeout bounds the wait for bbolt's own lock. The store's lock is held, so only another program can have it.
	lockWait = time.Second
)

// metadata is the database of everything but image data. A commit is one transaction.
type metadata struct{ db *bbolt.DB }

// objectKey is the key of an object's record. Keys sort by file, then by index.
type objectKey [12]byte

func keyOfObject(file uint32, index uint64) (k objectKey) {
	binary.BigEndian.PutUint32(k[:4], file)
	binary.BigEndian.PutUint64(k[4:], index)
	return k
}

func keyOfNumber(n uint32) []byte { return binary.BigEndian.AppendUint32(nil, n) }

func keyOfPosition(p events.Position) []byte { return binary.BigEndian.AppendUint64(nil, uint64(p)) }

// catchCorruption runs f, and turns a panic or a fault in the mapped file into an error. That is how bbolt fails on
// damaged pages.
func guarded(what string, f func() error) (err error) {
	old := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(old)
	defer func() {
		if p := recover(); p != nil {
			err = corrupt("%s: damaged pages: %v", what, p)
		}
	}()
	return f()
}

func openBolt(path string) (*metadata, error) {
	var db *bbolt.DB
	var file *os.File
	err := guarded("open metadata "+path, func() (err error) {
		// The freelist stays in the file. To rebuild it, bbolt would walk all pages in a goroutine of its own, where a
		// damaged page would crash the process.
		db, err = bbolt.Open(path, metadataMode, &bbolt.Options{
			Timeout: lockWait, FreelistType: bbolt.FreelistMapType, NoStatistics: true,
			OpenFile: func(name string, flag int, mode os.FileMode) (f *os.File, err error) {
				file, err = os.OpenFile(name, flag, mode)
				return file, vfs.Scarce(err)
			},
		})
		return err
	})
	if err != nil && file != nil {
		// After a panic the mapping remains, and would retain the lock unless it is released explicitly.
		_ = unix.Flock(int(file.Fd()), unix.LOCK_UN)
		_ = file.Close()
	}
	switch {
	case errors.Is(err, bolterrors.ErrInvalid), errors.Is(err, bolterrors.ErrChecksum), errors.Is(err, bolterrors.ErrVersionMismatch):
		return nil, corrupt("open metadata %s: %w", path, err)
	case err != nil:
		return nil, fmt.Errorf("open metadata %s: %w", path, err)
	}
	return &metadata{db}, nil
}

// createMetadata durably creates the metadata of an empty store. newJournal is the value for [Store.NewJournal], and
// nextFile the number of the first layer file.
func createMetadata(path string, id Identity, newJournal bool, nextFile uint32) error {
	m, err := openBolt(path)
	if err != nil {
		return err
	}
	err = m.db.Update(func(tx *bbolt.Tx) error {
		for _, name := range buckets() {
			if _, err := tx.CreateBucket([]byte(name)); err != nil {
				return err
			}
		}
		if err := putIdentity(tx, id); err != nil {
			return err
		}
		if newJournal {
			if err := put(tx, bucketReplica, []byte(keyNewJournal), []byte{recordVersion}); err != nil {
				return err
			}
		}
		return put(tx, bucketReplica, []byte(keyState), appendState([]byte{recordVersion}, state{
			nextImage: 1, nextSnapshot: 1, nextLayer: 1, nextFile: nextFile,
		}))
	})
	if err := errors.Join(err, m.close()); err != nil {
		return fmt.Errorf("create metadata %s: %w", path, err)
	}
	return nil
}

// openMetadata opens existing metadata.
func openMetadata(path string) (*metadata, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("open metadata: %w", err)
	}
	if info.Size() < metadataMin { // bbolt would treat an empty file as new
		return nil, corrupt("metadata %s have only %d bytes", path, info.Size())
	}
	if err := checkPages(path); err != nil {
		return nil, err
	}
	return openBolt(path)
}

func (m *metadata) close() error { return guarded("close metadata", m.db.Close) }

// put seals and stores a record.
func put(tx *bbolt.Tx, bucket string, key, record []byte) error {
	return tx.Bucket([]byte(bucket)).Put(key, sealRecord(record, 0, []byte(bucket), key))
}

// view runs f over the metadata, checking that all buckets are there.
func (m *metadata) view(f func(tx *bbolt.Tx) error) error {
	return guarded("read metadata", func() error {
		return m.db.View(func(tx *bbolt.Tx) error {
			for _, name := range buckets() {
				if tx.Bucket([]byte(name)) == nil {
					return corrupt("the metadata have no bucket %q", name)
				}
			}
			return f(tx)
		})
	})
}

// record reads one required record.
func record(tx *bbolt.Tx, bucket, key string) (*decoder, error) {
	value := tx.Bucket([]byte(bucket)).Get([]byte(key))
	if value == nil {
		return nil, corrupt("the metadata have no record %q of %s", key, bucket)
	}
	return openRecord([]byte(bucket), []byte(key), value)
}

// each calls f with every record of a bucket. It requires count records, with ascending keys of keySize bytes.
func each(tx *bbolt.Tx, bucket string, keySize int, count uint64, f func(key []byte, d *decoder) error) error {
	var last []byte
	found := uint64(0)
	err := tx.Bucket([]byte(bucket)).ForEach(func(key, value []byte) error {
		if len(key) != keySize || last != nil && bytes.Compare(last, key) >= 0 {
			return corrupt("the keys of %s in the metadata are damaged at %x", bucket, key)
		}
		last = key
		found++
		d, err := openRecord([]byte(bucket), key, value)
		if err != nil {
			return err
		}
		if err := f(key, d); err != nil {
			return err
		}
		if !d.finish() {
			return corrupt("record %x of %s in the metadata is damaged", key, bucket)
		}
		return nil
	})
	if err == nil && found != count {
		return corrupt("the metadata hold %d records of %s, not %d", found, bucket, count)
	}
	return err
}

func namesFrontLog(tx *bbolt.Tx) bool {
	return tx.Bucket([]byte(bucketReplica)).Get([]byte(keyFrontLog)) != nil
}

func putIdentity(tx *bbolt.Tx, id Identity) error {
	version := byte(recordVersion)
	if namesFrontLog(tx) {
		version = frontLogVersion
	}
	return put(tx, bucketReplica, []byte(keyIdentity), appendIdentity([]byte{version}, id))
}
