package store

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

func TestSyncRefusals(t *testing.T) {
	j := newJournal(rand.New(rand.NewPCG(1, 6)).IntN)
	j.claim(1)
	j.batch(events.ImageCreated{Image: 1, Name: "a", Size: 64 << 10, ObjectSize: 8 << 10})
	j.batch(events.Written{Image: 1, Offset: 0, Data: []byte("hello")})
	source := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "source"))
	if err := replay(source, j.messages); err != nil {
		t.Fatal(err)
	}
	start, err := source.SyncStart()
	if err != nil {
		t.Fatal(err)
	}
	c, err := source.Reader().CopyObject(1, 0, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := source.BeginSync(start); !errors.Is(err, ErrExists) {
		t.Errorf("begin over content: %v", err)
	}
	if err := source.InstallObject(1, 0, c); !errors.Is(err, ErrNotSyncing) {
		t.Errorf("install without a sync: %v", err)
	}
	if err := source.EndSync(start.Mark.Position, start.Mark.Position); !errors.Is(err, ErrNotSyncing) {
		t.Errorf("end without a sync: %v", err)
	}
	follower := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "follower"))
	twice := start
	twice.Images = append(twice.Images[:1:1], twice.Images[0])
	if err := follower.BeginSync(twice); fault.CodeOf(err) != fault.Corrupt {
		t.Errorf("begin with one image twice: %v", err)
	}
	if err := follower.BeginSync(start); err != nil {
		t.Fatal(err)
	}
	if err := follower.BeginSync(start); !errors.Is(err, ErrExists) {
		t.Errorf("begin twice: %v", err)
	}
	if err := follower.Apply(j.batch(events.Written{Image: 1, Offset: 0, Data: []byte("x")}), 1); !errors.Is(err, ErrSyncing) {
		t.Errorf("apply in a sync: %v", err)
	}
	if _, err := follower.SyncStart(); !errors.Is(err, ErrSyncing) {
		t.Errorf("a follower in a sync as a source: %v", err)
	}
	refuseCopies(t, follower, c)
	if err := follower.InstallObject(2, 0, c); !errors.Is(err, ErrNotFound) {
		t.Errorf("install into no image: %v", err)
	}
	// An object that never came is found out when an entry needs it and nothing drops it.
	endless := c
	endless.AtMost = ^events.Position(0)
	if err := follower.InstallObject(1, 0, endless); err != nil {
		t.Fatal(err)
	}
	if err := follower.EndSync(start.Mark.Position, start.Mark.Position); fault.CodeOf(err) != fault.Corrupt || !follower.Syncing() {
		t.Errorf("end with a copy from behind the journal's end: %v", err)
	}
	follower = create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "another"))
	if err := follower.BeginSync(start); err != nil {
		t.Fatal(err)
	}
	if err := follower.EndSync(start.Mark.Position, start.Mark.Position); err != nil {
		t.Fatal(err)
	}
	var mismatch *MismatchError
	if err := follower.Apply(j.messages[3], 1); !errors.As(err, &mismatch) {
		t.Errorf("apply to an object that never came: %v", err)
	}
}

// refuseCopies installs copies that cannot be, made of a good one.
func refuseCopies(t *testing.T, follower *Store, c ObjectCopy) {
	t.Helper()
	stale := c
	stale.AtLeast--
	short := c
	short.Data = short.Data[1:]
	alien := c
	alien.Blocks = []uint64{1 << 2}
	ahead := c
	ahead.Version = c.AtMost + 1
	for what, bad := range map[string]struct {
		c    ObjectCopy
		want func(error) bool
	}{
		"stale": {stale, func(err error) bool { return errors.Is(err, ErrStale) }},
		"short": {short, func(err error) bool { return fault.CodeOf(err) == fault.Corrupt }},
		"ahead": {ahead, func(err error) bool { return fault.CodeOf(err) == fault.Corrupt }},
		"alien": {alien, func(err error) bool { return fault.CodeOf(err) == fault.Corrupt }},
	} {
		if err := follower.InstallObject(1, 0, bad.c); !bad.want(err) {
			t.Errorf("install of a %s copy: %v", what, err)
		}
	}
}

// TestObjectThatNeverCame leaves an object out of a sync: replay goes on as if the
// source had dropped it, and finds out that it had not.
func TestObjectThatNeverCame(t *testing.T) {
	j := twoImages()
	j.batch(events.Written{Image: 1, Data: []byte("hello")})
	source := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "source"))
	if err := replay(source, j.messages); err != nil {
		t.Fatal(err)
	}
	start, err := source.SyncStart()
	if err != nil {
		t.Fatal(err)
	}
	for _, drop := range []bool{false, true} {
		j := *j
		j.now = j.now.clone()
		dir := filepath.Join(sitetest.MemoryFolder(t), "follower")
		follower := create1(t, vfs.OS(), dir)
		if err := follower.BeginSync(start); err != nil {
			t.Fatal(err)
		}
		first := j.batch(events.Written{Image: 1, Data: []byte("x")})
		var second *events.Batch
		if drop {
			second = j.batch(events.ImageRemoved{Image: 1})
		} else {
			second = j.batch(events.Written{Image: 1, Offset: 20 << 10, Data: []byte("y")})
		}
		if err := follower.EndSync(second.End.Position, second.End.Position); err != nil {
			t.Fatal(err)
		}
		mustApply(t, follower, first)
		mustCheckpoint(t, follower)
		if err := follower.Close(); err != nil {
			t.Fatal(err)
		}
		follower = reopen(t, vfs.OS(), dir) // what is missing is remembered
		err := follower.Apply(second, 1)
		var mismatch *MismatchError
		if drop && err != nil || !drop && !errors.As(err, &mismatch) {
			t.Errorf("drop %v: %v", drop, err)
		}
		if drop {
			j.now.check(t, follower)
		}
		if _, err := follower.Checkpoint(t.Context()); (err == nil) != drop {
			t.Errorf("drop %v: checkpoint: %v", drop, err)
		}
	}
}

// TestSyncAcrossMerge breaks a first sync off, lets the source merge the layers that it was
// about, and goes on: the layer that is left has another parent than here, so it is copied
// again, whatever came before.
func TestSyncAcrossMerge(t *testing.T) {
	j := newJournal(nil)
	j.claim(1)
	j.batch(
		events.ImageCreated{Image: 1, Name: "a", Size: 16 << 10, ObjectSize: 8 << 10},
		events.Written{Image: 1, Data: []byte("below")},
		events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}},
		events.Written{Image: 1, Offset: BlockSize, Data: []byte("above")},
	)
	source, follower := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "source")), create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "follower"))
	if err := replay(source, j.messages); err != nil {
		t.Fatal(err)
	}
	if err := follower.BeginSync(startOf(t, source)); err != nil {
		t.Fatal(err)
	}
	install := func() {
		t.Helper()
		c, err := source.Reader().CopyObject(2, 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := follower.InstallObject(2, 0, c); err != nil {
			t.Fatal(err)
		}
	}
	install()
	mustApply(t, source, j.batch(events.SnapshotRemoved{Image: 1, Snapshot: 1}))
	compactAll(t, source)
	if _, err := source.Reader().CopyObject(1, 0, nil); !errors.Is(err, ErrNotFound) {
		t.Fatalf("copy from a merged layer: %v", err)
	}
	if there, here := source.Layers()[0], follower.Layers()[1]; there.ID != 2 || here.ID != 2 || there.Parent == here.Parent {
		t.Fatalf("layers %+v and %+v do not tell the merge", there, here)
	}
	install()
	if err := follower.EndSync(source.Applied().Position, source.Applied().Position); err != nil {
		t.Fatal(err)
	}
	if err := replay(follower, j.messages); err != nil {
		t.Fatal(err)
	}
	j.now.check(t, follower)
}

// TestSyncContinues: a first sync goes on only with a source that has the layers which it
// was begun with, and none on its way into another.
func TestSyncContinues(t *testing.T) {
	chain := func(ids ...LayerID) (layers []LayerRecord) {
		parent := LayerID(0)
		for _, id := range ids {
			layers = append(layers, LayerRecord{ID: id, Parent: parent})
			parent = id
		}
		return layers
	}
	for _, c := range []struct {
		name         string
		waiting, now []LayerRecord
		snapshots    []LayerID // the layers that they name now
		want         bool
	}{
		{"as they were", chain(1, 2, 3), chain(1, 2, 3), []LayerID{1, 2}, true},
		{"one came", chain(1, 2, 3), chain(1, 2, 3, 4), []LayerID{1, 2, 3}, true},
		{"a branch came", chain(1, 2), append(chain(1, 2), LayerRecord{ID: 3, Parent: 1}), nil, true},
		{"one was dropped", chain(1, 2, 3), chain(1, 2), []LayerID{1, 2}, false},
		{"one was merged into another", chain(1, 2, 3), chain(1, 3), []LayerID{1}, false},
		{"one may be merged in part", chain(1, 2, 3), chain(1, 2, 3), []LayerID{1}, false},
		{"one is apart again", chain(2, 3), append(chain(1, 2), LayerRecord{ID: 3, Parent: 2}), []LayerID{1, 2}, false},
		{"one that was no parent is apart again", chain(2), append(chain(2), LayerRecord{ID: 1}), nil, false},
		{"one was cut off", chain(1, 2, 3), append(chain(1, 2), LayerRecord{ID: 3}), []LayerID{1, 2}, false},
	} {
		start := SyncStart{Layers: c.now}
		for _, layer := range c.snapshots {
			start.Snapshots = append(start.Snapshots, SnapshotRecord{Layer: layer})
		}
		if err := start.Continues(c.waiting); (err == nil) != c.want {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// TestSyncedBeyondTheHistory lets a source die just after its objects were copied, with entries that no other node has.
// The history that continues without them is not this copy's, whatever its positions.
func TestSyncedBeyondTheHistory(t *testing.T) {
	for _, has := range []bool{false, true} { // the next owner has the entries
		j := twoImages()
		start := *j
		start.now = j.now.clone()
		source := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "source"))
		if err := replay(source, j.messages); err != nil {
			t.Fatal(err)
		}
		begin, err := source.SyncStart()
		if err != nil {
			t.Fatal(err)
		}
		follower := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "follower"))
		if err := follower.BeginSync(begin); err != nil {
			t.Fatal(err)
		}
		lost := j.batch(events.Written{Image: 1, Data: []byte("nobody else has it")})
		mustApply(t, source, lost)
		copied, err := source.Reader().CopyObject(follower.Layers()[0].ID, 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := follower.InstallObject(follower.Layers()[0].ID, 0, copied); err != nil {
			t.Fatal(err)
		}
		if err := follower.EndSync(lost.End.Position, lost.End.Position); err != nil {
			t.Fatal(err)
		}
		next := &start
		if has {
			next = j
		}
		next.claim(7)
		err = replay(follower, next.messages[2:])
		if has && err != nil || !has && !errors.Is(err, ErrSyncDiverged) {
			t.Errorf("the next owner has the entries: %v; %v", has, err)
		}
		if has {
			next.now.check(t, follower)
		} else if follower.Consistent() {
			t.Error("a copy is consistent that has an entry which its history lacks")
		}
	}
}

// What a source sends is taken as it is; what lists more than a directory can have is refused
// before anything is made for it.
func TestDecodeSyncStart(t *testing.T) {
	_, source, _ := withNoise(t)
	start, err := source.SyncStart()
	if err != nil {
		t.Fatal(err)
	}
	data, err := json.Marshal(start)
	if err != nil {
		t.Fatal(err)
	}
	got, err := DecodeSyncStart(data)
	if err != nil {
		t.Fatal(err)
	}
	if again, _ := json.Marshal(got); string(again) != string(data) {
		t.Errorf("decoded\n%s\nsent\n%s", again, data)
	}
	if err := create1(t, vfs.OS(), sitetest.MemoryFolder(t)).BeginSync(got); err != nil {
		t.Error(err)
	}
	outline, err := source.Outline()
	if err != nil {
		t.Fatal(err)
	}
	data, _ = json.Marshal(outline)
	if got, err := DecodeOutline(data); err != nil || !reflect.DeepEqual(got.Mark, outline.Mark) || len(got.Images) != 2 {
		t.Errorf("%+v, %v", got, err)
	}

	many := strings.Repeat("{},", listedMax)
	for name, text := range map[string]string{
		"layers":    `{"layers":[` + many + `{}]}`,
		"images":    `{"history":"h","images":[` + many + `{}],"layers":[]}`,
		"tags":      `{"tags":[` + strings.Repeat("0,", listedMax) + `0]}`,
		"torn":      `{"layers":[{}`,
		"no object": `]`,
		"nothing":   ``,
		"followed":  `{} {}`,
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := DecodeSyncStart([]byte(text))
		runtime.ReadMemStats(&after)
		if fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", name, err)
		}
		if live := int64(after.HeapInuse) - int64(before.HeapInuse); live > 256<<20 {
			t.Errorf("%s: the heap grew by %d MiB", name, live>>20)
		}
	}
	links := `{"images":[{"links":[` + strings.Repeat(`"",`, 1000) + `""]}]}`
	if err := checkListing([]byte(links), 1000); fault.CodeOf(err) != fault.Corrupt {
		t.Errorf("values: %v", err)
	}
	if err := checkListing([]byte(links), 2000); err != nil {
		t.Errorf("fewer values: %v", err)
	}
}

// copyDiffers compares a copy of an object with the model.
func (m *modelImage) copyDiffers(index uint64, c ObjectCopy) error {
	if c.Version != m.versions[index] {
		return fmt.Errorf("copy of object %d has version %v, not %v", index, c.Version, m.versions[index])
	}
	data := c.Data
	for b := index * m.objectSize / BlockSize; b < (index+1)*m.objectSize/BlockSize; b++ {
		i := b - index*m.objectSize/BlockSize
		if got := c.Blocks != nil && c.Blocks[i/64]>>(i%64)&1 == 1; got != m.allocated[b] {
			return fmt.Errorf("copy of object %d: block %d allocated is %v", index, i, got)
		}
		if m.allocated[b] {
			if !bytes.Equal(data[:BlockSize], m.data[b*BlockSize:(b+1)*BlockSize]) {
				return fmt.Errorf("copy of object %d: block %d differs", index, i)
			}
			data = data[BlockSize:]
		}
	}
	if len(data) != 0 {
		return fmt.Errorf("copy of object %d has %d bytes too many", index, len(data))
	}
	return nil
}

// fuzzySync is a source that keeps applying, and a follower that copies from it.
type fuzzySync struct {
	t        *testing.T
	rng      *rand.Rand
	j        *journal
	source   *Store
	follower *Store
	dir      string // the follower's
	fs       *vfstest.Crash
	step     func() // of the source, if it is not the journal's next random message
	copies   int
	crashes  int
	before   events.Position // what a follower that was killed had applied: its files are ahead until then
}

func TestFuzzySync(t *testing.T) {
	for seed := range tier.Rounds(uint64(60)) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 5))
			s := &fuzzySync{t: t, rng: rng, j: newJournal(rng.IntN)}
			s.source = create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "source"))
			for range 5 + rng.IntN(20) {
				s.advance()
			}
			s.run()
		})
	}
}

// advance makes the source apply one more message, of the journal's end.
func (s *fuzzySync) advance() {
	if s.step != nil {
		s.step()
		return
	}
	s.j.random(6)
	mustApply(s.t, s.source, s.j.messages[len(s.j.messages)-1])
}

func (s *fuzzySync) run() {
	t := s.t
	start := s.begin()
	for {
		for range s.rng.IntN(6) {
			s.advance()
		}
		release := s.source.Compactor().PinLayers()
		complete := s.copyAll(start)
		release()
		if complete {
			break
		}
		compactSome(t, s.source, s.rng) // a source merges layers when it does not serve
		now, err := s.source.SyncStart()
		if err != nil {
			t.Fatal(err)
		}
		if now.Continues(s.follower.Layers()) != nil {
			start = s.begin()
		}
	}
	if err := s.follower.EndSync(s.source.Applied().Position, s.source.Applied().Position); err != nil {
		t.Fatal(err)
	}
	for range s.rng.IntN(6) {
		s.advance()
	}
	reached := s.follower.progress.reach
	for s.follower.Applied() != s.j.mark {
		for i, m := range s.j.messages {
			if m.Ends().Position <= s.follower.Applied().Position {
				continue
			}
			mustApply(t, s.follower, m)
			if s.rng.IntN(8) == 0 {
				mustCheckpoint(t, s.follower)
			}
			if s.rng.IntN(20) == 0 && s.crashes < 6 {
				s.restart()
				break
			}
			if want := m.Ends().Position >= reached; s.follower.Consistent() != want {
				t.Fatalf("at %v, with copies up to %v, consistent is %v", m.Ends().Position, reached, !want)
			} else if want && m.Ends().Position >= s.before {
				s.j.states[i].check(t, s.follower)
			}
		}
	}
	if !s.follower.Consistent() {
		t.Fatalf("not consistent at the end, %v with copies up to %v", s.follower.Applied(), reached)
	}
	s.j.now.check(t, s.source)
	s.j.now.check(t, s.follower)
}

// begin makes a new follower that waits for the source's objects.
func (s *fuzzySync) begin() SyncStart {
	s.fs, s.dir = vfstest.NewCrash(vfs.OS(), nil), filepath.Join(sitetest.MemoryFolder(s.t), "follower")
	s.follower = create1(s.t, s.fs, s.dir)
	start := startOf(s.t, s.source)
	if err := s.follower.BeginSync(start); err != nil {
		s.t.Fatal(err)
	}
	return start
}

// restart cuts the follower's power and opens what is left.
func (s *fuzzySync) restart() {
	s.crashes++
	s.before = max(s.before, s.follower.Applied().Position)
	dir := filepath.Join(sitetest.MemoryFolder(s.t), "follower")
	if err := s.fs.Image(s.dir, dir, s.rng); err != nil {
		s.t.Fatal(err)
	}
	if err := s.follower.Close(); err != nil {
		s.t.Fatal(err)
	}
	s.fs, s.dir = vfstest.NewCrash(vfs.OS(), nil), dir
	s.follower = reopen(s.t, s.fs, dir)
}

// copyAll copies what the follower lacks in random order, while the source goes on. It
// returns false when the follower was killed.
func (s *fuzzySync) copyAll(start SyncStart) bool {
	type object struct {
		layer LayerID
		index uint64
	}
	var todo []object
	for _, record := range start.WithoutEmpty(start.Layers) {
		indices, err := s.source.Reader().LayerObjects(record.ID)
		if errors.Is(err, ErrNotFound) {
			continue // dropped meanwhile: replay will
		}
		for i := range indices {
			if _, ok := s.follower.Synced(record.ID, i); !ok {
				todo = append(todo, object{record.ID, i})
			}
		}
	}
	s.rng.Shuffle(len(todo), func(i, k int) { todo[i], todo[k] = todo[k], todo[i] })
	var buf []byte
	for _, o := range todo {
		if s.rng.IntN(3) == 0 {
			s.advance()
		}
		c, err := s.source.Reader().CopyObject(o.layer, o.index, buf)
		if errors.Is(err, ErrNotFound) {
			continue
		}
		if err != nil {
			s.t.Fatal(err)
		}
		buf = c.Data
		if err := s.follower.InstallObject(o.layer, o.index, c); err != nil {
			s.t.Fatal(err)
		}
		s.copies++
		if s.rng.IntN(6) == 0 {
			mustCheckpoint(s.t, s.follower)
		}
		if s.rng.IntN(12) == 0 && s.crashes < 3 {
			s.restart()
			if !s.follower.Syncing() {
				s.t.Fatal("the sync was forgotten")
			}
			return false
		}
	}
	return true
}

// A status request counts while a first sync begins. This test is mainly for the race detector.
func TestCountWhileASyncBegins(t *testing.T) {
	j := newJournal(nil)
	j.claim(1)
	j.batch(
		events.ImageCreated{Image: 1, Name: "a", Size: 16 << 10, ObjectSize: 8 << 10},
		events.SnapshotsCreated{Name: "s", First: 1, Images: []events.ImageID{1}},
	)
	source, follower := create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "source")), create1(t, vfs.OS(), filepath.Join(sitetest.MemoryFolder(t), "follower"))
	if err := replay(source, j.messages); err != nil {
		t.Fatal(err)
	}
	start, err := source.SyncStart()
	if err != nil {
		t.Fatal(err)
	}
	begun := make(chan error, 1)
	go func() { begun <- follower.BeginSync(start) }()
	for len(begun) == 0 {
		follower.Count()
	}
	if err := <-begun; err != nil {
		t.Fatal(err)
	}
	if images, snapshots, size := follower.Count(); images != 1 || snapshots != 1 || size != 16<<10 {
		t.Errorf("%d images of %d bytes, with %d snapshots", images, size, snapshots)
	}
}
