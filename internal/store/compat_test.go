package store

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cespare/xxhash/v2"
	"go.etcd.io/bbolt"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

// downgrade closes a store after a checkpoint, and leaves it as an earlier release would have, in one of their formats.
func downgrade(t *testing.T, r *Store, format byte) {
	t.Helper()
	mustCheckpoint(t, r)
	err := r.meta.update(func(tx *bbolt.Tx) (err error) {
		for _, l := range r.layers.byID {
			l.objects.each(0, func(index uint64, o *object) bool {
				if o.flags&recorded != 0 {
					key := keyOfObject(l.number, index)
					b := appendObject([]byte{recordVersion}, &object{version: o.version, blocks: o.blocks, hidden: o.hidden}, l.objects.full, false)
					err = put(tx, bucketObjects, key[:], b[:len(b)-1])
				}
				return err == nil
			})
			if err != nil {
				return err
			}
		}
		return put(tx, bucketMain, []byte(keyIdentity), appendIdentity([]byte{format}, r.Identity()))
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	added, _ := filepath.Glob(filepath.Join(r.dir, layersFolder, "*"+checksumSuffix))
	for _, name := range append(added, filepath.Join(r.dir, closedName)) {
		if err := os.Remove(name); err != nil {
			t.Fatal(err)
		}
	}
}

// storedRecords returns the format of a closed store, and all of its metadata or all but the identity.
func storedRecords(t *testing.T, dir string, withIdentity bool) (format byte, all []byte) {
	t.Helper()
	meta, err := openMetadata(filepath.Join(dir, metaName), readWrite)
	if err != nil {
		t.Fatal(err)
	}
	defer meta.close()
	err = meta.view(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			all = append(all, name...)
			return b.ForEach(func(k, v []byte) error {
				if string(k) == keyIdentity {
					format = v[0]
				}
				if withIdentity || string(k) != keyIdentity {
					all = append(all, slices.Concat(k, v)...)
				}
				return nil
			})
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	return format, all
}

func TestDowngradeGivesTheMetadataOfTheFirstRelease(t *testing.T) {
	_, r := withSnapshots(t)
	downgrade(t, r, recordVersion)
	const released = 0xadb5f8eeeec89bc9 // of what the first release makes of the same entries
	if _, all := storedRecords(t, r.dir, true); xxhash.Sum64(all) != released {
		t.Errorf("the records have the sum %#x", xxhash.Sum64(all))
	}
}

func TestEarlierFormatsOpenWithoutAPassAndAreRefusedByTheirReleases(t *testing.T) {
	for _, format := range []byte{recordVersion, frontLogFormat} {
		j, r := withSnapshots(t)
		downgrade(t, r, format)
		_, before := storedRecords(t, r.dir, false)
		if _, err := Summarize(vfs.OS(), r.dir); err != nil {
			t.Fatal(err)
		}
		if got, _ := storedRecords(t, r.dir, false); got != format {
			t.Fatalf("a summary has changed format %d to %d", format, got)
		}

		// The format changes first, so it has changed even if no file can be.
		readOnly := vfstest.NewFaulty(vfs.OS(), vfstest.FailNth(vfstest.OpCreate, 1, errInjected))
		if _, err := Open(readOnly, r.dir); !Unavailable(err) {
			t.Fatalf("open without a new file: %v", err)
		}
		if got, after := storedRecords(t, r.dir, false); got != formatVersion || !bytes.Equal(before, after) {
			t.Fatalf("format %d has become %d, or other records have changed", format, got)
		}

		counting := vfstest.NewFaulty(vfs.OS(), func(vfstest.Op) error { return nil })
		r = reopen(t, counting, r.dir)
		if reads := counting.Count(vfstest.OpRead); reads > 0 || r.LostChecksums() != nil || r.needsCheckpoint() {
			t.Errorf("format %d: opened with %d reads, lost %q, changed %v", format, reads, r.LostChecksums(), r.needsCheckpoint())
		}
		r.FinishRecovery()
		j.now.check(t, r)
		checkNoAlarm(t, r)
		for _, l := range r.layers.byID {
			if l.unproven != l.used {
				t.Errorf("format %d: %d of the %d blocks of layer %d are unproven", format, l.unproven, l.used, l.id)
			}
		}
	}
}
