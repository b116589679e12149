package repo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime/metrics"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
)

func TestOnlyChangesAreReadAndEqualChunksAreStoredOnce(t *testing.T) {
	n := newNode(t)
	monday, other := newSnapshot("abc  aa\x00defg"), newSnapshot("ga")
	first := n.backUp(monday, other)
	if chunks := len(n.under(chunksFolder)); chunks != 7 || first.Bytes() != 11*testChunk {
		t.Errorf("%d chunks for %d bytes", chunks, first.Bytes())
	}
	tuesday := newSnapshot("a c  ax\x00defg y", monday)
	second := n.backUp(tuesday, other)
	if tuesday.reads.Load() != 2 || other.reads.Load() != 2 || len(n.under(chunksFolder)) != 9 {
		t.Errorf("%d and %d reads, %d chunks", tuesday.reads.Load(), other.reads.Load(), len(n.under(chunksFolder)))
	}
	stranger := newSnapshot("a c  ax\x00defg z") // of a history that has neither snapshot
	third := n.backUp(stranger)
	if stranger.reads.Load() != 10 || len(n.under(chunksFolder)) != 10 {
		t.Errorf("%d reads, %d chunks", stranger.reads.Load(), len(n.under(chunksFolder)))
	}
	n.must(n.differs(first.ID, monday, other))
	n.must(n.Remove(t.Context(), first.ID))
	if deleted := n.prune(); deleted != 1 {
		t.Errorf("%d chunks were deleted", deleted)
	}
	n.must(errors.Join(n.differs(second.ID, tuesday, other), n.differs(third.ID, stranger)))
	n.removeAll()
}

func TestRepairedSnapshotIsNoBase(t *testing.T) {
	n := newNode(t)
	monday := newSnapshot("a?c")
	n.backUp(monday)
	monday.chunks[1] = 'b'
	tuesday := newSnapshot("abc", monday)
	n.must(n.differs(n.backUp(tuesday).ID, tuesday))
	wednesday := newSnapshot("abc", monday, tuesday)
	if b := n.backUp(wednesday); b.ReadBytes != 0 {
		t.Errorf("the backup after that has read %d bytes", b.ReadBytes)
	}
	head, contents := headFor("vms/db", wednesday)
	head.Full = true
	if b, err := n.Create(t.Context(), head, contents, &counter{}); err != nil || b.ReadBytes != 3*testChunk || b.StoredBytes != 0 {
		t.Errorf("a full backup: %+v, %v", b, err)
	}
}

func TestResizeChangesTheLastChunk(t *testing.T) {
	n := newNode(t)
	var earlier []*snapshot
	for _, size := range []uint64{2*testChunk + 512, 3 * testChunk, 2*testChunk + 1024, 2*testChunk + 512} {
		s := newSnapshot("abc", earlier...)
		s.size, earlier = size, append(earlier, s)
		n.must(n.differs(n.backUp(s).ID, s))
	}
}

func TestCostFollowsTheData(t *testing.T) {
	n := newNode(t)
	s := newSnapshot("a")
	s.size, s.chunks[1<<37], s.chunks[1<<38-1] = 1<<50, 'b', 'c'
	requests := 0
	var mu sync.Mutex
	n.around = func(_, _ string, request func() error) error {
		mu.Lock()
		defer mu.Unlock()
		requests++
		return request()
	}
	b := n.backUp(s)
	if s.reads.Load() != 3 || requests > 30 {
		t.Errorf("%d reads and %d requests", s.reads.Load(), requests)
	}
	n.must(n.differs(b.ID, s))
}

func TestWorkInSeveralPasses(t *testing.T) {
	n := newNode(t)
	n.limits.passChunks, n.limits.partChunks = 64, 100
	content := make([]byte, 220)
	for i := range content {
		content[i] = byte('!' + i)
	}
	s := newSnapshot(string(content))
	first := n.backUp(s)
	for _, name := range n.under(chunksFolder)[:20] {
		delete(n.objects, name)
	}
	n.objects[shardPrefix(0)+strings.Repeat("0", 64)+"-0000000000000000-1"] = nil // so that prunes expect many chunks
	second := n.backUp(s)
	if second.ReadBytes != 20*testChunk {
		t.Errorf("%d bytes were read again", second.ReadBytes)
	}
	n.must(n.Remove(t.Context(), first.ID))
	v, err := n.Verify(t.Context(), nil, &counter{})
	if deleted := n.prune(); err != nil || deleted != 1 || len(v.Damaged) > 0 || v.CheckedBytes != s.size {
		t.Errorf("%d deleted, %+v, %v", deleted, v, err)
	}
	n.must(n.differs(second.ID, s))
	n.removeAll()
}

func TestNothingIsStoredInTheClear(t *testing.T) {
	n, elsewhere := newNode(t), newNode(t)
	n.backUp(newSnapshot("a"))
	elsewhere.backUp(newSnapshot("a"))
	for name, data := range n.objects {
		if !bytes.HasPrefix(data, []byte("age-encryption.org/v1\n")) || bytes.Contains(data, []byte("vms/db")) || len(data) > 1000 {
			t.Errorf("%s is %q", name, data)
		}
	}
	if a, b := chunkName(n.under(chunksFolder)[0]), chunkName(elsewhere.under(chunksFolder)[0]); a.hash() == b.hash() {
		t.Error("the name of a chunk tells its content")
	}
}

func TestEveryDamagedObjectIsFoundAndTheNextBackupIsWhole(t *testing.T) {
	n := newNode(t)
	s := newSnapshot("abcda")
	first := n.backUp(s)
	reset := n.save()
	for _, name := range n.under("") {
		if strings.HasPrefix(name, keysFolder) {
			continue
		}
		folder, _, _ := strings.Cut(name, "/")
		harms := map[string]func(){
			"flipped": func() { n.flip(name) },
			"emptied": func() { n.objects[name] = nil },
		}
		if siblings := n.under(folder); len(siblings) > 1 {
			harms["deleted"] = func() { delete(n.objects, name) }
			harms["swapped"] = func() {
				for _, other := range siblings {
					if other != name {
						n.objects[name] = n.objects[other]
					}
				}
			}
		}
		for how, harm := range harms {
			reset()
			harm()
			v, err := n.Verify(t.Context(), nil, &counter{})
			if err != nil || v.Damaged[first.ID] == "" || fault.CodeOf(n.differs(first.ID, s)) != fault.Corrupt {
				t.Fatalf("%s %s: %+v, %v; a restore: %v", name, how, v, err, n.differs(first.ID, s))
			}
			second := n.backUp(s)
			n.must(n.differs(second.ID, s))
			if folder+"/" == chunksFolder { // the new object stands in for the old one, also after its own backup has gone
				n.must(n.Remove(t.Context(), second.ID))
				n.prune()
				if v, err := n.Verify(t.Context(), nil, &counter{}); err != nil || len(v.Damaged) > 0 || n.differs(first.ID, s) != nil {
					t.Fatalf("%s %s, after the next backup: %+v, %v", name, how, v, err)
				}
			}
			n.removeAll()
		}
		reset()
	}
}

func TestBadSectorIsDamage(t *testing.T) {
	n := newNode(t)
	s := newSnapshot("ab")
	first, bad := n.backUp(s), n.under(chunksFolder)[0]
	n.around = func(verb, name string, request func() error) error {
		if verb == "get" && name == bad {
			return &fs.PathError{Op: "read", Path: name, Err: syscall.EIO}
		}
		return request()
	}
	if v, err := n.Verify(t.Context(), nil, &counter{}); err != nil || v.LostChunks != 1 {
		t.Fatalf("%+v, %v", v, err)
	}
	n.must(errors.Join(n.differs(n.backUp(s).ID, s), n.differs(first.ID, s)))
}

// endless is storage whose chunks are as long as a reader allows.
type endless struct {
	Storage
	sent int
}

func (e *endless) Get(ctx context.Context, name string, limit int) ([]byte, error) {
	if !strings.HasPrefix(name, chunksFolder) {
		return e.Storage.Get(ctx, name, limit)
	}
	e.sent += limit
	return make([]byte, limit), nil
}

func TestHugeChunkIsNotRead(t *testing.T) {
	n := newNode(t)
	s := newSnapshot("a")
	b, storage := n.backUp(s), &endless{Storage: n.memory}
	n.storage = storage
	if err := n.differs(b.ID, s); fault.CodeOf(err) != fault.Corrupt || storage.sent > testChunk+objectOverhead {
		t.Errorf("%d bytes were read: %v", storage.sent, err)
	}
}

func TestFirstPendingHeadIsNoBackupOfZeroes(t *testing.T) {
	n := newNode(t)
	var pending []byte
	n.around = func(verb, name string, request func() error) error {
		if verb == "delete" && strings.HasSuffix(name, ".0") {
			pending, _ = n.memory.Get(t.Context(), name, objectBytesMax)
		}
		return request()
	}
	s, zeroes := newSnapshot("ab"), newSnapshot(" \x00")
	b := n.backUp(s)
	n.objects[backupsFolder+b.ID] = pending
	if v, err := n.Verify(t.Context(), nil, &counter{}); err != nil || !strings.Contains(v.Damaged[b.ID], "unfinished") {
		t.Errorf("%+v, %v", v, err)
	}
	n.must(n.differs(n.backUp(s, zeroes).ID, s, zeroes))
}

func TestCommitThatIsLostFails(t *testing.T) {
	n := newNode(t)
	n.around = func(verb, name string, request func() error) error {
		if verb == "put" && strings.HasPrefix(name, backupsFolder) {
			return nil
		}
		return request()
	}
	if _, err := n.try(newSnapshot("a")); fault.CodeOf(err) != fault.Corrupt {
		t.Error(err)
	}
}

func TestCommitThatIsNotConfirmedFails(t *testing.T) {
	for _, removed := range []bool{true, false} {
		n := newNode(t)
		writer, s, committed := openNode(n.memory), newSnapshot("a"), false
		writer.around = func(verb, name string, request func() error) error {
			if committed {
				return errKilled
			}
			if id, ok := strings.CutPrefix(name, backupsFolder); ok && verb == "put" {
				if committed = true; removed {
					n.must(n.Remove(t.Context(), id))
				}
			}
			return request()
		}
		b, err := writer.try(s)
		if !errors.Is(err, errKilled) || !strings.Contains(err.Error(), "could not be confirmed") {
			t.Errorf("removed: %v; the backup: %v", removed, err)
		}
		_, err = n.DiscardEarlier(t.Context(), n.backUp(s))
		n.must(err)
		if err := n.differs(b.ID, s); removed != (err != nil) || len(n.under(pendingFolder)) > 0 {
			t.Errorf("removed: %v; a restore: %v; pending: %v", removed, err, n.under(pendingFolder))
		}
	}
}

func TestHeadThatIsListedButNotFoundStopsThePrune(t *testing.T) {
	n := newNode(t)
	n.backUp(newSnapshot("ab"))
	n.around = func(verb, name string, request func() error) error {
		if verb == "get" && strings.HasPrefix(name, backupsFolder) {
			return fs.ErrNotExist
		}
		return request()
	}
	if _, err := n.Prune(t.Context()); fault.CodeOf(err) != fault.Corrupt || len(n.under(chunksFolder)) != 2 {
		t.Errorf("%v, %v", err, n.under(chunksFolder))
	}
}

func TestTemporaryFilesGoWithTheirBackup(t *testing.T) {
	n := newNode(t)
	b := n.backUp(newSnapshot("a"))
	n.objects[TempFolder+strings.Repeat("0", hashDigits)+"-"+runOf(b.ID)+"-7.12345"] = nil
	if n.prune(); len(n.under(TempFolder)) != 1 {
		t.Error("it was deleted too early")
	}
	n.removeAll()
}

func TestUnreadableListStopsThePrune(t *testing.T) {
	for _, folder := range []string{backupsFolder, listsFolder} {
		n := newNode(t)
		broken := n.backUp(newSnapshot("ab"))
		n.flip(n.under(folder)[0])
		n.must(n.Remove(t.Context(), n.backUp(newSnapshot("c")).ID))
		if _, err := n.Prune(t.Context()); err == nil || !strings.Contains(err.Error(), broken.ID) || len(n.under(chunksFolder)) != 3 {
			t.Errorf("%s: %v, %v", folder, err, n.under(chunksFolder))
		}
		n.removeAll()
	}
}

func TestFilesOfOtherProgramsAreLeftAlone(t *testing.T) {
	n := newNode(t)
	for _, folder := range []string{keysFolder, shardPrefix(0), listsFolder, pendingFolder, backupsFolder, discardedFolder, pruningFolder, damagedFolder, TempFolder} {
		n.objects[folder+".DS_Store"] = []byte("x")
	}
	n = openNode(n.memory)
	n.must(n.Remove(t.Context(), n.backUp(newSnapshot("ab")).ID))
	n.prune()
	if all, err := n.Repository.List(t.Context(), ""); len(all) > 0 || err != nil || len(n.objects) != 10 {
		t.Errorf("%v, %v, %v", all, err, n.under(""))
	}
}

func TestFullStorageCanBePruned(t *testing.T) {
	n := newNode(t)
	b := n.backUp(newSnapshot("abcd"))
	refused := false
	n.around = func(verb, _ string, request func() error) error {
		if verb == "put" && !refused {
			refused = true
			return fault.New(fault.NoSpace, "full")
		}
		return request()
	}
	n.must(n.Remove(t.Context(), b.ID))
	if deleted := n.prune(); deleted != 4 || !refused {
		t.Errorf("%d chunks were deleted", deleted)
	}
}

func TestStorageWithNoRoomAtAllIsExplained(t *testing.T) {
	n := newNode(t)
	n.must(n.Remove(t.Context(), n.backUp(newSnapshot("ab")).ID))
	n.killAt(1, false)
	unfinished, _ := n.try(newSnapshot("c"))
	n.around = func(verb, _ string, request func() error) error {
		if verb == "put" {
			return fault.New(fault.NoSpace, "full")
		}
		return request()
	}
	_, err := n.Prune(t.Context())
	for _, err := range []error{err, n.Remove(t.Context(), unfinished.ID)} {
		if fault.CodeOf(err) != fault.NoSpace || strings.Count(err.Error(), "raise the quota") != 1 {
			t.Error(err)
		}
	}
}

// tryScheduled makes a schedule's backup while the storage has no room for the objects that match.
func (n node) tryScheduled(refuses func(name string) bool, all ...*snapshot) {
	n.t.Helper()
	n.around = func(verb, name string, request func() error) error {
		if verb == "put" && refuses(name) {
			return fault.New(fault.NoSpace, "full")
		}
		return request()
	}
	b, contents := headFor("vms/db", all...)
	b.Scheduled.Name = "hourly"
	if _, err := n.Create(n.t.Context(), b, contents, &counter{}); fault.CodeOf(err) != fault.NoSpace {
		n.t.Fatalf("the try: %v", err)
	}
	n.around = nil
}

func TestTryWhoseChunksAreRefusedLeavesNoHead(t *testing.T) {
	n := newNode(t)
	n.tryScheduled(func(name string) bool { return strings.HasPrefix(name, chunksFolder) }, newSnapshot("ab"))
	if left := n.under(pendingFolder); len(left) > 0 {
		t.Errorf("%v is left", left)
	}
}

func TestTryWithoutProgressLeavesNothing(t *testing.T) {
	for _, refused := range [][]string{{"chunks"}, {"chunks", "discarded"}} {
		n := newNode(t)
		unchanged := newSnapshot("ab")
		n.backUp(unchanged)
		before := n.under("")
		n.tryScheduled(func(name string) bool {
			folder, _, _ := strings.Cut(name, "/")
			return slices.Contains(refused, folder)
		}, unchanged, newSnapshot("c"))
		if left := slices.DeleteFunc(n.under(""), func(name string) bool { return slices.Contains(before, name) }); len(left) > 0 {
			t.Errorf("without room for %v, %v is left", refused, left)
		}
	}
}

func TestLateHeadOfATryDoesNotStopPrunes(t *testing.T) {
	n := newNode(t)
	s := newSnapshot("ab")
	n.backUp(s)
	var late func() error
	n.around = func(verb, name string, request func() error) error {
		if verb == "put" && strings.HasPrefix(name, pendingFolder) && strings.HasSuffix(name, ".1") {
			late = request
			return errKilled
		}
		return request()
	}
	b, contents := headFor("vms/db", s)
	b.Scheduled.Name = "hourly"
	if _, err := n.Create(t.Context(), b, contents, &counter{}); !errors.Is(err, errKilled) {
		t.Fatal(err)
	}
	n.prune()
	n.must(late())
	n.prune()
}

func TestKillAtEveryStepOfABackup(t *testing.T) {
	n := newNode(t)
	victim := openNode(n.memory)
	monday := newSnapshot("abcd")
	first := n.backUp(monday)
	tuesday := newSnapshot("aefghij", monday)
	reset := n.save()
	for step, finished := 0, false; !finished; step++ {
		for _, arrives := range []bool{false, true} {
			reset()
			victim.killAt(step, arrives)
			killed, err := victim.try(tuesday)
			finished = err == nil && len(n.under(pendingFolder)) == 0
			n.prune()
			n.must(n.differs(first.ID, monday))
			if err := n.differs(killed.ID, tuesday); err != nil && fault.CodeOf(err) != fault.NotFound && fault.CodeOf(err) != fault.Busy {
				t.Fatalf("step %d: %v", step, err)
			}
			next := n.backUp(tuesday)
			_, err = n.DiscardEarlier(t.Context(), next)
			n.must(errors.Join(err, n.differs(next.ID, tuesday)))
			uploads := 0
			for name := range n.used {
				if strings.HasPrefix(name, chunksFolder) {
					uploads++
				}
			}
			if uploads != 10 || len(n.under(pendingFolder)) > 0 {
				t.Fatalf("step %d: %d uploads; pending: %v", step, uploads, n.under(pendingFolder))
			}
			n.removeAll()
		}
	}
}

func TestKillAtEveryStepOfAPrune(t *testing.T) {
	n := newNode(t)
	victim := openNode(n.memory)
	monday, tuesday := newSnapshot("abcdefg"), newSnapshot("ax")
	first, second := n.backUp(monday), n.backUp(tuesday)
	reset := n.save()
	for step, err := 0, errKilled; err != nil; step++ {
		reset()
		// The delete that was under way arrives after the next backup.
		var late func() error
		victim.killAt(step, false)
		kill := victim.around
		var once sync.Once
		victim.around = func(verb, name string, request func() error) error {
			err := kill(verb, name, request)
			if errors.Is(err, errKilled) && verb == "delete" && strings.HasPrefix(name, chunksFolder) {
				once.Do(func() { late = request })
			}
			return err
		}
		if err = victim.Remove(t.Context(), first.ID); err == nil {
			_, err = victim.Prune(t.Context())
		}
		again := newSnapshot("abcdefg")
		next := n.backUp(again)
		if late != nil {
			n.must(late())
		}
		n.must(errors.Join(n.differs(second.ID, tuesday), n.differs(next.ID, again)))
		n.removeAll()
	}
}

func TestListIsOldestFirstAndSelectsByDirectory(t *testing.T) {
	n := newNode(t)
	var want []string
	for i := range 6 {
		b, contents := headFor([]string{"vms/db", "vms/web"}[i%2], newSnapshot("a"))
		_, err := n.Create(t.Context(), b, contents, &counter{})
		n.must(err)
		if i%2 == 1 {
			want = append(want, b.ID)
		}
	}
	all, err := n.Repository.List(t.Context(), "vms/web")
	var got []string
	for _, l := range all {
		got = append(got, l.ID)
	}
	if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
	for _, id := range []string{"", "../keys", want[0][:20], NewID("vms/db", all[0].Time.Time())} {
		if err := n.Remove(t.Context(), id); fault.CodeOf(err) != fault.NotFound {
			t.Errorf("remove %q: %v", id, err)
		}
	}
}

func TestOnlyInitCreatesARepository(t *testing.T) {
	m := &memory{t: t, objects: map[string][]byte{}, used: map[string]bool{}}
	if _, err := Open(t.Context(), m, testPassword); !errors.Is(err, ErrNoRepository) {
		t.Errorf("open: %v", err)
	}
	for _, size := range []int{-1, 512, 3 << 20, 32 << 20} {
		if _, err := Init(t.Context(), m, testPassword, Settings{ChunkBytes: size}); fault.CodeOf(err) != fault.Usage || len(m.objects) > 0 {
			t.Errorf("chunks of %d: %v", size, err)
		}
	}
	n := newNode(t)
	if _, err := Init(t.Context(), n.memory, "another", Settings{WorkFactor: 1}); fault.CodeOf(err) != fault.Exists {
		t.Errorf("a second init: %v", err)
	}
	if _, err := Open(t.Context(), n.memory, "wrong"); fault.CodeOf(err) != fault.Denied {
		t.Errorf("a wrong password: %v", err)
	}
	n.flip(n.under(keysFolder)[0])
	if current, err := n.Current(t.Context()); current || err != nil {
		t.Errorf("with a damaged key: %v, %v", current, err)
	}
}

func TestRepositoriesTakeTurnsAtScrypt(t *testing.T) {
	tier.Medium(t)
	const scryptBytes = 1 << 10 << workFactorDefault
	m := &memory{t: t, objects: map[string][]byte{}, used: map[string]bool{}}
	if _, err := Init(t.Context(), m, testPassword, Settings{}); err != nil {
		t.Fatal(err)
	}
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	heap := func() uint64 {
		metrics.Read(sample)
		return sample[0].Value.Uint64()
	}
	before := heap()
	var ended atomic.Int32
	passwords := []string{testPassword, "wrong"}
	for _, password := range passwords {
		go func() {
			defer ended.Add(1)
			if _, err := Open(t.Context(), m, password); (err == nil) != (password == testPassword) {
				t.Errorf("with the password %q: %v", password, err)
			}
		}()
	}
	most := before
	for tick := time.Tick(time.Millisecond); int(ended.Load()) < len(passwords); <-tick {
		most = max(most, heap())
	}
	if most-before > scryptBytes*3/2 {
		t.Errorf("the heap has grown by %d MiB", (most-before)>>20)
	}
}

func TestKillAtEveryStepOfAPasswordChange(t *testing.T) {
	n := newNode(t)
	s := newSnapshot("ab")
	b := n.backUp(s)
	reset := n.save()
	for step, err := 0, errKilled; err != nil; step++ {
		reset()
		victim := &hooked{memory: n.memory}
		victim.killAt(step/2, step%2 == 1)
		err = ChangePassword(t.Context(), victim, testPassword, "new")
		n.must(ChangePassword(t.Context(), n.memory, testPassword, "new"))
		r, openErr := Open(t.Context(), n.memory, "new")
		n.must(openErr)
		n.must(node{r, n.hooked}.differs(b.ID, s))
		if _, err := Open(t.Context(), n.memory, testPassword); fault.CodeOf(err) != fault.Denied || len(n.under(keysFolder)) != 1 {
			t.Fatalf("step %d: the old password: %v; %v", step, err, n.under(keysFolder))
		}
	}
	if err := ChangePassword(t.Context(), n.memory, "wrong", "newer"); fault.CodeOf(err) != fault.Denied {
		t.Errorf("with a wrong password: %v", err)
	}
}

func TestOppositePasswordChangesLeaveAKey(t *testing.T) {
	n := newNode(t)
	n.around = func(verb, _ string, request func() error) error {
		if verb == "delete" {
			n.must(ChangePassword(t.Context(), n.memory, "new", testPassword))
		}
		return request()
	}
	n.must(ChangePassword(t.Context(), n.hooked, testPassword, "new"))
	_, err := Open(t.Context(), n.memory, testPassword)
	n.must(err)
}

func TestPasswordChangeSparesAnotherKey(t *testing.T) {
	n, other := newNode(t), newNode(t)
	name := keysFolder + "99991231T000000Z-0123456789abcdef"
	n.objects[name] = other.key.sealed
	n.must(ChangePassword(t.Context(), n.memory, testPassword, "new"))
	if n.objects[name] == nil || len(n.under(keysFolder)) != 2 {
		t.Errorf("%v", n.under(keysFolder))
	}
}
