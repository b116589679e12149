package store

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// sample returns a closed store with something of everything, in a new folder.
func sample(t *testing.T) (dir string, j *journal) {
	j = newJournal(rand.New(rand.NewPCG(3, 10)).IntN)
	dir = filepath.Join(sitetest.MemoryFolder(t), "r")
	r := create1(t, vfs.OS(), dir)
	for len(j.now.images) < 2 || len(j.messages) < 60 || len(j.now.unfinished) == 0 || j.now.snapshots() == 0 {
		j.random(6)
	}
	if err := replay(r, j.messages); err != nil {
		t.Fatal(err)
	}
	mustCheckpoint(t, r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	return dir, j
}

func TestCorruptRecords(t *testing.T) {
	dir, _ := sample(t)
	path := filepath.Join(dir, metaName)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	damages := map[string]func(name string, b *bbolt.Bucket, k, v []byte) error{
		"gone":    func(_ string, b *bbolt.Bucket, k, _ []byte) error { return b.Delete(k) },
		"empty":   func(_ string, b *bbolt.Bucket, k, _ []byte) error { return b.Put(k, nil) },
		"short":   func(_ string, b *bbolt.Bucket, k, v []byte) error { return b.Put(k, v[:len(v)-1]) },
		"long":    func(_ string, b *bbolt.Bucket, k, v []byte) error { return b.Put(k, append(v, 0)) },
		"flipped": func(_ string, b *bbolt.Bucket, k, v []byte) error { v[len(v)/2] ^= 4; return b.Put(k, v) },
		"foreign": func(_ string, b *bbolt.Bucket, k, _ []byte) error { return b.Put(append([]byte{1}, k...), k) },
		"newer":   func(name string, b *bbolt.Bucket, k, v []byte) error { return b.Put(k, resealed(name, k, v, 0, 9)) },
		"lying": func(name string, b *bbolt.Bucket, k, v []byte) error {
			return b.Put(k, resealed(name, k, v, len(v)-5, 0xff))
		},
		"lying more": func(name string, b *bbolt.Bucket, k, v []byte) error { return b.Put(k, resealed(name, k, v, 1, 0xff)) },
	}
	for _, bucket := range buckets() {
		for what, damage := range damages {
			if bucket == bucketMain && what == "foreign" {
				continue // records of other names are left to newer programs
			}
			t.Run(bucket+"/"+what, func(t *testing.T) {
				if err := os.WriteFile(path, whole, 0o600); err != nil {
					t.Fatal(err)
				}
				damageRecords(t, path, bucket, damage)
				r, err := Open(vfs.OS(), dir)
				if err == nil {
					_ = r.Close()
				}
				if fault.CodeOf(err) != fault.Corrupt && !(err == nil && strings.HasPrefix(what, "lying")) {
					t.Fatalf("open: %v", err)
				}
			})
		}
	}
}

// A rescue chooses among copies by their summaries, so a state that does not decode must not pass for one.
func TestSummaryOfAMalformedStateFails(t *testing.T) {
	dir, _ := sample(t)
	damageRecords(t, filepath.Join(dir, metaName), bucketMain, func(name string, b *bbolt.Bucket, _, _ []byte) error {
		key := []byte(keyState)
		state := b.Get(key)
		unendedVarint := append(slices.Clone(state[:len(state)-recordCRCSize]), 0x80)
		return b.Put(key, sealRecord(unendedVarint, 0, []byte(name), key))
	})
	if _, err := Summarize(vfs.OS(), dir); fault.CodeOf(err) != fault.Corrupt {
		t.Errorf("got %v", err)
	}
}

// resealed changes a byte of a record and gives it a right checksum.
func resealed(bucket string, k, v []byte, at int, value byte) []byte {
	v = v[:len(v)-recordCRCSize]
	v[at] = value
	return sealRecord(v, 0, []byte(bucket), k)
}

func damageRecords(t *testing.T, path, bucket string, damage func(name string, b *bbolt.Bucket, k, v []byte) error) {
	t.Helper()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		b := tx.Bucket([]byte(bucket))
		k, v := b.Cursor().Last()
		if k == nil {
			t.Fatalf("nothing in %s", bucket)
		}
		return damage(bucket, b, append([]byte(nil), k...), append([]byte(nil), v...))
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
}

// TestCorruptPages damages the store itself: whatever happens, Open returns. A damaged
// offset in an inline bucket can end the process when the collector meets the pointer that
// bbolt makes of it.
func TestCorruptPages(t *testing.T) {
	tier.Long(t)
	dir, j := sample(t)
	path := filepath.Join(dir, metaName)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	rng := rand.New(rand.NewPCG(1, 11))
	refused := 0
	for range 300 {
		bad := append([]byte(nil), whole...)
		switch rng.IntN(3) {
		case 0:
			bad = bad[:rng.IntN(len(bad))]
		case 1:
			page := rng.IntN(len(bad)/4096) * 4096
			for range 40 { // headers and element tables lie in front
				bad[page+rng.IntN(96)] = byte(rng.Uint32())
			}
		default:
			bad[rng.IntN(len(bad))] ^= 1 << rng.IntN(8)
		}
		if err := os.WriteFile(path, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		r, err := Open(vfs.OS(), dir)
		runtime.GC()
		if err != nil {
			refused++
			if fault.CodeOf(err) != fault.Corrupt {
				t.Errorf("open: %v", err)
			}
			continue
		}
		j.checkRecords(t, r)
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	}
	if refused < 50 {
		t.Errorf("only %d of 300 damages were noticed", refused)
	}
}

func TestLayerFileMissing(t *testing.T) {
	dir, _ := sample(t)
	names, err := filepath.Glob(filepath.Join(dir, layersFolder, "*"))
	if err != nil || len(names) == 0 {
		t.Fatal(names, err)
	}
	stray := filepath.Join(dir, layersFolder, "999.img")
	if err := os.WriteFile(stray, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := reopen(t, vfs.OS(), dir)
	if _, err := os.Stat(stray); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a file that no image has is still there: %v", err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(names[0]); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(vfs.OS(), dir); fault.CodeOf(err) != fault.Corrupt {
		t.Fatalf("open without a layer: %v", err)
	}
}

// TestPagesThatPointOutside damages an offset in an inline bucket, which bbolt would follow
// to memory that is not there.
func TestPagesThatPointOutside(t *testing.T) {
	dir, _ := sample(t)
	path := filepath.Join(dir, metaName)
	if err := checkPages(path); err != nil {
		t.Fatalf("a sound file: %v", err)
	}
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	p := &pageFile{file: bytes.NewReader(whole), size: uint64(os.Getpagesize())}
	root, ok, _ := p.root()
	if !ok {
		t.Fatal("no head")
	}
	page := whole[root*p.size:][:p.size]
	inline := 0
	for i := range int(binary.LittleEndian.Uint16(page[10:])) {
		at := pageHeader * (i + 1)
		word := func(n int) int { return int(binary.LittleEndian.Uint32(page[at+4*n:])) }
		bucket := at + word(1) + word(2)
		if word(0) != leafBucket || binary.LittleEndian.Uint64(page[bucket:]) != 0 || binary.LittleEndian.Uint16(page[bucket+bucketHeader+10:]) == 0 {
			continue
		}
		inline++
		position := page[bucket+bucketHeader+pageHeader+4:]
		was := binary.LittleEndian.Uint32(position)
		binary.LittleEndian.PutUint32(position, 1<<31)
		if err := os.WriteFile(path, whole, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := checkPages(path); fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("bucket %d: %v", i, err)
		}
		binary.LittleEndian.PutUint32(position, was)
	}
	if inline == 0 {
		t.Error("the sample has no inline bucket")
	}
}

// contradictions are what images, snapshots and layers cannot be, made of those of
// withSnapshots: layers 1 (s1) <- 2 (s2) <- 3 (image 1), 2 <- 4 (image 2).
var contradictions = map[string]func(s *SyncStart){
	"a layer that stands on itself":        func(s *SyncStart) { s.Layers[1].Parent = 2 },
	"layers in a circle":                   func(s *SyncStart) { s.Layers[0].Parent, s.Layers[0].Overlap = 2, 4096 },
	"a layer on a missing one":             func(s *SyncStart) { s.Layers = s.Layers[1:] },
	"a layer twice":                        func(s *SyncStart) { s.Layers[2] = s.Layers[1] },
	"a layer with a number to come":        func(s *SyncStart) { s.NextLayer = 4 },
	"a layer that shows more than it has":  func(s *SyncStart) { s.Layers[2].Overlap = 64 << 10 },
	"a layer that shows parts of a block":  func(s *SyncStart) { s.Layers[2].Overlap = 100 },
	"a layer that shows nothing's content": func(s *SyncStart) { s.Layers[0].Overlap = 4096 },
	"a layer of other objects":             func(s *SyncStart) { s.Layers[1].ObjectSize = 4096 },
	"a layer of no size":                   func(s *SyncStart) { s.Layers[1].Size = 0 },
	"a floor beyond the end":               func(s *SyncStart) { s.Layers[3].FloorEnd = 1 << 40 },
	"an image on a missing layer":          func(s *SyncStart) { s.Images[0].Layer = 9 },
	"an image on a layer below another":    func(s *SyncStart) { s.Images[0].Layer = 2 },
	"two images on one layer":              func(s *SyncStart) { s.Images[0].Layer = 4 },
	"an image on a layer of another":       func(s *SyncStart) { s.Layers[2].Owner = 2 },
	"an image larger than its layer":       func(s *SyncStart) { s.Images[0].Size++ },
	"a link that is another's name":        func(s *SyncStart) { s.Images[0].Links = []string{"c"} },
	"a link that is no name":               func(s *SyncStart) { s.Images[0].Links = []string{"a/b"} },
	"an unknown feature":                   func(s *SyncStart) { s.Images[0].Features = []string{"x"} },
	"metadata without a key":               func(s *SyncStart) { s.Images[0].Metadata = map[string]string{"": "v"} },
	"a limit above the most":               func(s *SyncStart) { s.Images[0].SnapshotLimit = events.SnapshotsMax + 1 },
	"a clone of a missing snapshot":        func(s *SyncStart) { s.Images[1].Parent = 9 },
	"a clone of what is not protected":     func(s *SyncStart) { s.Images[1].Parent = 1 },
	"a snapshot on a missing layer":        func(s *SyncStart) { s.Snapshots[0].Layer = 9 },
	"a snapshot on an active layer":        func(s *SyncStart) { s.Snapshots[1].Layer = 3 },
	"a snapshot of a missing image":        func(s *SyncStart) { s.Snapshots[0].Image = 9 },
	"a snapshot larger than its layer":     func(s *SyncStart) { s.Snapshots[0].Size-- },
	"two snapshots of one name":            func(s *SyncStart) { s.Snapshots[0].Name = "s2" },
	"a snapshot that has no name":          func(s *SyncStart) { s.Snapshots[0].Name = "" },
	"a snapshot with a number to come":     func(s *SyncStart) { s.NextSnapshot = 2 },
	"counting from zero":                   func(s *SyncStart) { s.NextImage = 0 },
	"an operation to come": func(s *SyncStart) {
		s.Unfinished = []Operation{{s.Mark.Position + 1, events.ImageRemoved{Image: 1}}}
	},
	"an operation without an intent": func(s *SyncStart) { s.Unfinished = []Operation{{Started: 1}} },
}

// startOf returns what a first sync from a store begins with, as the network carries it.
func startOf(t *testing.T, r *Store) (s SyncStart) {
	t.Helper()
	start, err := r.SyncStart()
	if err != nil {
		t.Fatal(err)
	}
	b, err := json.Marshal(start)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(b, &s); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestContradictions(t *testing.T) {
	_, source := withSnapshots(t)
	for what, spoil := range contradictions {
		follower := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "f"))
		start := startOf(t, source)
		spoil(&start)
		if err := follower.BeginSync(start); fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", what, err)
		}
		if err := follower.BeginSync(startOf(t, source)); err != nil {
			t.Errorf("a good start after %s: %v", what, err)
		}
	}
}

// TestContradictionsOnDisk gives records of the metadata other contents, rightly sealed.
func TestContradictionsOnDisk(t *testing.T) {
	_, r := withSnapshots(t)
	mustCheckpoint(t, r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(r.dir, metaName)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	layer := func(id uint32, f func(l *layerRecord)) func(tx *bbolt.Tx) error {
		return func(tx *bbolt.Tx) error {
			d, err := openRecord([]byte(bucketLayers), keyOfNumber(id), tx.Bucket([]byte(bucketLayers)).Get(keyOfNumber(id)))
			if err != nil {
				return err
			}
			l := d.layer()
			f(&l)
			return put(tx, bucketLayers, keyOfNumber(id), appendLayer([]byte{recordVersion}, l))
		}
	}
	cases := map[string]func(tx *bbolt.Tx) error{
		"a circle of layers":      layer(1, func(l *layerRecord) { l.Parent, l.Overlap = 3, 4096 }),
		"a missing parent":        layer(3, func(l *layerRecord) { l.Parent = 77 }),
		"a file twice":            layer(3, func(l *layerRecord) { l.number = 1 }),
		"a file to come":          layer(3, func(l *layerRecord) { l.number = 99 }),
		"under another's key":     layer(3, func(l *layerRecord) { l.ID = 2 }),
		"an object beyond":        layer(1, func(l *layerRecord) { l.Size = 4096 }),
		"a snapshot's layer gone": func(tx *bbolt.Tx) error { return tx.Bucket([]byte(bucketLayers)).Delete(keyOfNumber(1)) },
		"an operation that is none": func(tx *bbolt.Tx) error {
			return put(tx, bucketOperations, keyOfPosition(5), []byte{recordVersion, 1, 2, 3})
		},
	}
	for what, spoil := range cases {
		if err := os.WriteFile(path, whole, 0o600); err != nil {
			t.Fatal(err)
		}
		db, err := bbolt.Open(path, 0o600, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(db.Update(spoil), db.Close()); err != nil {
			t.Fatal(err)
		}
		r, err := Open(vfs.OS(), r.dir)
		if err == nil {
			_ = r.Close()
		}
		if fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// Metadata of an unknown record version are refused, and the error names both versions.
func TestUnknownRecordVersion(t *testing.T) {
	dir, _ := sample(t)
	path := filepath.Join(dir, metaName)
	damageRecords(t, path, bucketMain, func(name string, b *bbolt.Bucket, k, v []byte) error {
		return b.Put(k, resealed(name, k, v, 0, 1))
	})
	_, err := Open(vfs.OS(), dir)
	if fault.CodeOf(err) != fault.Corrupt || !strings.Contains(err.Error(), "has version 1, this program knows 2") {
		t.Errorf("open of an unknown version: %v", err)
	}
}
