package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/host/ages"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

const (
	testInterval = 10 * time.Second
	testObject   = 16 << 10
	testDelay    = 30 * time.Millisecond
)

// outage is what a [fakeBucket] does wrong.
type outage int

const (
	noOutage outage = iota
	unreachable
	losesAnswers // to the puts of indexes
)

// fakeBucket delays and counts requests.
type fakeBucket struct {
	mu              sync.Mutex
	objects         map[string][]byte
	outage          outage
	requests, bytes int
}

func (b *fakeBucket) do(ctx context.Context, request func() error) error {
	if !wait.Sleep(ctx, testDelay) {
		return ctx.Err()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.requests++; b.outage == unreachable {
		return errors.New("the bucket is away")
	}
	return request()
}

func (*fakeBucket) Prepare(context.Context) error { return nil }

func (b *fakeBucket) Put(ctx context.Context, name string, data []byte) error {
	return b.do(ctx, func() error {
		if b.objects[name], b.bytes = data, b.bytes+len(data); b.outage == losesAnswers && strings.HasPrefix(name, "segments/") {
			return errors.New("the answer is lost")
		}
		return nil
	})
}

func (b *fakeBucket) Get(ctx context.Context, name string, _ int) (data []byte, err error) {
	err = b.do(ctx, func() error {
		if data = b.objects[name]; data == nil {
			return fs.ErrNotExist
		}
		return nil
	})
	return data, err
}

func (b *fakeBucket) List(ctx context.Context, prefix string, each func(string)) error {
	if err := b.do(ctx, func() error { return nil }); err != nil {
		return err
	}
	for _, name := range b.under(prefix) {
		each(name)
	}
	return nil
}

func (b *fakeBucket) Delete(ctx context.Context, name string) error {
	return b.do(ctx, func() error { delete(b.objects, name); return nil })
}

func (b *fakeBucket) under(prefix string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	found := slices.DeleteFunc(slices.Collect(maps.Keys(b.objects)), func(name string) bool { return !strings.HasPrefix(name, prefix) })
	slices.Sort(found)
	return found
}

func (b *fakeBucket) set(o outage) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.outage = o
}

// takeCounts returns the requests and the bytes stored since its last call.
func (b *fakeBucket) takeCounts() (requests, bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	requests, bytes, b.requests, b.bytes = b.requests, b.bytes, 0, 0
	return requests, bytes
}

// contents are those of a directory's images, by name. A content is replaced, never changed.
type contents map[string][]byte

// shipping is a bucket, and the model of every position that any site has had. It needs the clock of package synctest.
type shipping struct {
	*testing.T
	random  *rand.Rand
	bucket  *fakeBucket
	storage repo.Storage // the bucket, unless a test has set another
	reader  *Repository
	opened  *repo.Repository
	keep    time.Duration
	model   map[events.Position]contents
	sites   uint16
}

func newShipping(t *testing.T, seed uint64, chunkBytes int, keep time.Duration) *shipping {
	w := &shipping{T: t, random: rand.New(rand.NewPCG(seed, 1)), keep: keep, model: map[events.Position]contents{0: {}}}
	w.bucket = &fakeBucket{objects: map[string][]byte{}}
	w.storage = w.bucket
	_, err := repo.Init(t.Context(), w.bucket, "secret", repo.Settings{ChunkBytes: chunkBytes, WorkFactor: 1})
	w.must(err)
	w.reader = w.newRepository()
	w.opened, err = w.reader.open(t.Context())
	w.must(err)
	return w
}

func (w *shipping) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *shipping) newRepository() *Repository {
	access := &Access{Storage: w.storage, Password: "secret"}
	return NewRepository("vault", func() (*Access, error) { return access, nil })
}

func (w *shipping) pass(d time.Duration) {
	wait.Sleep(w.Context(), d)
	synctest.Wait()
}

// restore returns what a backup restores as. Like a real restore, it skips zeroes.
func (w *shipping) restore(id string) (repo.Backup, contents, error) {
	b, err := w.opened.Get(w.Context(), id)
	got := contents{}
	for _, image := range b.Images {
		data := make([]byte, image.Size)
		got[image.Names[0]] = data
		err = errors.Join(err, w.opened.Read(w.Context(), id, image, job.NewMeter(job.Rule{}, job.Fixed(0)), func(_ context.Context, p []byte, offset uint64) error {
			for i, value := range p {
				data[int(offset)+i] |= value
			}
			return nil
		}))
	}
	return b, got, err
}

// demandMoment demands that a backup equals the model at its own position, and at some others.
func (w *shipping) demandMoment(id string, others ...events.Position) {
	w.Helper()
	b, got, err := w.restore(id)
	w.must(err)
	for _, at := range append(others, b.Position) {
		if !maps.EqualFunc(got, w.model[at], bytes.Equal) {
			w.Fatalf("moment %s at %v differs from the model at %v", id, b.Position, at)
		}
	}
}

func (w *shipping) choose(from string, until events.Instant) (api.ChosenBackup, error) {
	out, err := w.reader.choose(w.Context(), api.BackupChooseRequest{Scope: testDirectory(), From: from, Until: until})
	if err != nil {
		return api.ChosenBackup{}, err
	}
	return out.Backups[0], nil
}

func testDirectory() events.DirectoryName { return events.DirectoryName{Pool: "vms", Path: "/db"} }

// shippingSite is a primary with a real store. It is its own [Journal].
type shippingSite struct {
	*shipping
	ages   *ages.Counter
	number uint16
	name   string
	store  *store.Store
	runner *Runner
	kill   func()

	siteSchedules map[string]events.TreeScheduleSet
	lag           time.Duration // the age of the entries that it logs

	mu       sync.Mutex
	messages []events.JournalMessage
	trimmed  int
}

// newSite returns a running site that continues some messages, or else begins with a schedule and an image.
func (w *shipping) newSite(history ...events.JournalMessage) *shippingSite {
	w.sites++
	st, err := store.Create(vfs.OS(), filepath.Join(w.TempDir(), "copy"), store.Identity{Directory: "0123456789abcdef", Name: testDirectory(), History: "h"})
	w.must(err)
	s := &shippingSite{shipping: w, number: w.sites, name: fmt.Sprint("site", w.sites), store: st}
	s.ages = ages.Open(vfs.OS(), st.Folder(), st.Applied(), slog.New(slog.DiscardHandler))
	for _, m := range history {
		s.apply(m)
	}
	if len(history) == 0 {
		s.claim()
		s.setSchedule(0)
		s.create("disk", 64<<10)
	}
	s.start()
	w.Cleanup(func() {
		s.kill()
		w.must(st.Close())
	})
	return s
}

func (s *shippingSite) setSchedule(verifyInterval time.Duration) {
	backup := events.BackupSettings{
		Repo: "vault", VerifySeconds: uint32(verifyInterval.Seconds()),
		ContinuousSeconds: uint32(testInterval.Seconds()), ContinuousKeepSeconds: uint32(s.keep.Seconds()),
	}
	s.log(events.OperationStarted{Intent: events.ScheduleSet{Name: "s", Settings: events.ScheduleSettings{EverySeconds: 1 << 24, Backup: backup}}}, nil, s.now())
	s.log(events.OperationFinished{Started: s.at()}, nil, s.now())
}

func (s *shippingSite) start() {
	s.claim()
	repository := s.newRepository()
	s.runner = NewRunner(Config{
		Directory: testDirectory(), Site: s.name, SiteUUID: s.name, Writer: s.name + "/d", Repositories: NewRepositories(repository), FS: vfs.OS(), Folder: s.store.Folder(),
		Log: slog.New(slog.DiscardHandler), Emit: func(string, events.Lifecycle, string) {}, Load: &job.Load{}, Wakeup: &wait.Signal{},
	})
	ctx, cancel := context.WithCancel(s.Context())
	go repository.watch(ctx)
	atOnce := func(context.Context) error { return nil }
	primary := &Primary{Released: func() {}, Logged: s.at, Drain: atOnce, Settled: atOnce}
	detach := s.runner.Attach(ctx, Copy{Store: s.store, Journal: s, Ages: s.ages, Primary: primary, SiteSchedules: func() map[string]events.TreeScheduleSet { return s.siteSchedules }})
	s.kill = sync.OnceFunc(func() { cancel(); detach() })
}

func (*shippingSite) Hold(string, events.Position) {}
func (*shippingSite) Release(string)               {}

func (s *shippingSite) ReadAfter(_ context.Context, mark events.Mark, _ events.Position, each func(events.JournalMessage) error) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.messages, func(m events.JournalMessage) bool { return m.Ends().Same(mark) })
	if i < s.trimmed {
		return errors.New("trimmed")
	}
	for _, m := range s.messages[i+1:] {
		err = errors.Join(err, each(m))
	}
	return err
}

func (s *shippingSite) at() events.Position { return s.store.Applied().Position }
func (s *shippingSite) now() contents       { return maps.Clone(s.model[s.at()]) }

func (s *shippingSite) status() api.ContinuousBackup { return *s.runner.LastOf("s").Continuous }

func (s *shippingSite) apply(m events.JournalMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.messages = append(s.messages, m)
	s.must(s.store.Apply(m, uint64(len(s.messages))))
	s.ages.Applied(m.Ends())
}

func (s *shippingSite) applyEncoded(encoded []byte, after contents) {
	m, err := events.DecodeJournal(encoded)
	s.must(err)
	s.apply(m)
	s.model[s.at()] = after
}

func (s *shippingSite) claim() {
	tag, err := s.at().Tag().Next(s.number)
	s.must(err)
	claim := events.TagClaimed{Tag: tag, Reason: events.TagOpened, Site: s.name, Node: "n", Incarnation: "i", Predecessor: s.store.Applied()}
	encoded, _ := claim.Encode(events.InstantOf(time.Now()))
	s.applyEncoded(encoded, s.now())
}

func (s *shippingSite) log(e events.Event, before []events.Position, after contents) {
	b := events.NewBatchBuilder(nil)
	b.Append(events.Entry{Before: before, Event: e})
	encoded, _ := b.Seal(s.at().Tag(), s.store.Applied(), 0, events.InstantOf(time.Now().Add(-s.lag)))
	s.applyEncoded(encoded, after)
}

func (s *shippingSite) operate(intent events.Event, change func(contents)) {
	before, err := s.store.Check(intent)
	s.must(err)
	after := s.now()
	change(after)
	s.log(intent, before, after)
}

func (s *shippingSite) create(name string, size uint64) {
	s.operate(events.ImageCreated{Image: s.store.NextImageID(), Name: name, Size: size, ObjectSize: testObject}, func(c contents) { c[name] = make([]byte, size) })
}

// change writes noise to a range, or discards it.
func (s *shippingSite) change(name string, offset, length uint64, discard bool) {
	image, _ := s.store.Lookup(name)
	data := make([]byte, length)
	var e events.Event = events.Discarded{Image: image.ID(), Offset: offset, Length: length}
	if !discard {
		for i := range data {
			data[i] = byte(s.random.Uint32())
		}
		e = events.Written{Image: image.ID(), Offset: offset, Data: data}
	}
	var before []events.Position
	for index := offset / testObject; index*testObject < offset+length; index++ {
		before = append(before, image.ObjectVersion(index))
	}
	after := s.now()
	after[name] = bytes.Clone(after[name])
	copy(after[name][offset:], data)
	s.log(e, before, after)
}

// shipBlock writes a block, and lets an interval pass.
func (s *shippingSite) shipBlock(block uint64) events.Position {
	s.change("disk", block*store.BlockSize, store.BlockSize, false)
	s.pass(testInterval)
	return s.at()
}

// demandCurrent demands that the status names a moment with the present content.
func (s *shippingSite) demandCurrent() {
	s.Helper()
	status := s.status()
	if status.ID == "" || status.AgeSeconds != 0 || status.Late {
		s.Fatalf("%+v", status)
	}
	s.demandMoment(status.ID, s.at())
}
