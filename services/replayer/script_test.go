package replayer

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/host/followers"
	"tidemark/internal/host/source"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// script is a directory's history as its owner would write it, together with the bytes
// that every image must hold.
type script struct {
	t          testing.TB
	at         *sitetest.Site
	rand       *rand.Rand
	history    string // the directory's history ID
	log        *bus.Log
	replica    *store.Store
	compaction *host.Compaction
	images     []*scripted
	batch      *events.BatchBuilder
	tag        events.Tag
	end        events.Mark
	seq        uint64
	pending    []events.JournalMessage
	stored     []stored
	feeds      *feed.Server
	feed       *feed.Journal // of log
	lastHead   events.HeadAdvanced
	onReplaced func()                // called when the journal or the store is another
	admit      atomic.Pointer[error] // what followers are told
	admitOnce  atomic.Pointer[error] // what the next one is told instead; nil: nothing
	admitted   atomic.Int64          // how often that was asked for
	// disconnected is set when west's client was disconnected.
	disconnected atomic.Bool

	mu         sync.Mutex
	repeatHead func() // sends the last head again; the caller holds mu
}

// stored is a message of the journal.
type stored struct {
	subject string
	data    []byte
}

// forbid tells followers that they may not follow; nil that they may.
func (s *script) forbid(err error) { s.admit.Store(&err) }

// Admit implements [source.Followers].
func (s *script) Admit(string, string) error {
	s.admitted.Add(1)
	if once := s.admitOnce.Swap(nil); once != nil {
		return *once
	}
	return *s.admit.Load()
}

// Disconnected implements [source.Followers].
func (s *script) Disconnected(_ events.DirectoryID, client string) bool {
	return s.disconnected.Load() && client == "west.node"
}

// Register implements [source.Followers].
func (s *script) Register(ctx context.Context, f events.PositionCommitted) error {
	if s.disconnected.Swap(false) {
		s.mu.Lock()
		s.repeatHead()
		s.mu.Unlock()
	}
	f.Role, f.State, f.Registered = events.Slave, events.ClientConnected, true
	_, err := s.at.Bus.Publish(ctx, events.StreamPositions, &f)
	return err
}

// saved is a script at one moment.
type saved struct {
	images []scripted
	end    events.Mark
	stored []stored
}

// save remembers the script as it is.
func (s *script) save() saved {
	now := saved{end: s.end, stored: slices.Clone(s.stored)}
	for _, image := range s.images {
		now.images = append(now.images, scripted{image.id, image.name, slices.Clone(image.content), maps.Clone(image.versions)})
	}
	return now
}

// restore makes the journal what it was, as a power failure does, and claims another tag.
func (s *script) restore(was saved) {
	s.t.Helper()
	s.recreateJournal()
	s.pending, s.stored = nil, nil
	for _, m := range was.stored {
		s.store(m.subject, m.data)
	}
	s.images = nil
	for _, image := range was.images {
		s.images = append(s.images, &image)
	}
	s.end = was.end
	s.claim()
	s.onReplaced()
}

type scripted struct {
	id       events.ImageID
	name     string
	content  []byte
	versions map[uint64]events.Position
}

func newScript(t testing.TB, at *sitetest.Site) *script {
	s := &script{t: t, at: at, rand: seeded(), history: "h", feeds: feed.NewServer(at.Bus.Conn(), at.Log)}
	t.Cleanup(s.feeds.Close)
	s.forbid(nil)
	s.openJournal()
	s.begin()
	return s
}

func (s *script) stream() events.Stream {
	return events.Stream{
		Name:     events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, eastID),
		Subjects: []string{events.JournalSubject("east", eastID) + ".>"},
	}
}

// openJournal opens an empty journal. That ends the feeds of the one before.
func (s *script) openJournal() {
	s.t.Helper()
	log, err := s.at.Bus.OpenLog(context.Background(), s.stream())
	if err != nil {
		s.t.Fatal(err)
	}
	s.log, s.seq = log, 0
	s.feed = s.feeds.Open(log, nil, func(string) error { return *s.admit.Load() })
}

// recreateJournal replaces the journal by an empty one.
func (s *script) recreateJournal() {
	s.t.Helper()
	if err := s.at.Bus.RemoveLog(context.Background(), s.stream().Name); err != nil {
		s.t.Fatal(err)
	}
	s.openJournal()
}

func (s *script) begin() {
	s.t.Helper()
	var err error
	s.replica, err = store.Create(vfs.OS(), sitetest.Folder(s.t)+"/east", store.Identity{Directory: eastID, History: s.history})
	if err != nil {
		s.t.Fatal(err)
	}
	r := s.replica
	s.compaction = host.NewCompaction(r.Compactor(), func() bool { return true })
	s.t.Cleanup(func() { _ = r.Close() })
	s.claim()
}

func (s *script) claim() {
	s.t.Helper()
	s.tag, _ = s.tag.Next(7)
	claim := events.TagClaimed{Tag: s.tag, Reason: events.TagOpened, Site: "east", Predecessor: s.end}
	msg, mark := claim.Encode(events.InstantOf(time.Now()))
	claim.Mark = mark
	s.append(&claim, msg, events.TagSubject("east", eastID))
}

func (s *script) restartHistory() {
	s.t.Helper()
	s.recreateJournal()
	s.images, s.end, s.lastHead, s.pending, s.stored = nil, events.Mark{}, events.HeadAdvanced{}, nil, nil
	s.begin()
	s.onReplaced()
}

func (s *script) append(m events.JournalMessage, msg []byte, subject string) {
	s.t.Helper()
	s.store(subject, msg)
	s.end = m.Ends()
	s.pending = append(s.pending, m)
}

// store appends a message to the journal. The feeds send it, but no head says that it is safe.
func (s *script) store(subject string, msg []byte) {
	s.t.Helper()
	seq, err := s.log.Append(context.Background(), subject, msg, s.seq)
	if err != nil {
		s.t.Fatal(err)
	}
	s.seq = seq
	s.stored = append(s.stored, stored{subject, slices.Clone(msg)})
	s.sendHead()
}

func (s *script) create(name string, size int) {
	s.t.Helper()
	image := &scripted{events.ImageID(len(s.images) + 1), name, make([]byte, size), map[uint64]events.Position{}}
	s.images = append(s.images, image)
	s.add(events.Entry{Before: []events.Position{0}, Event: events.ImageCreated{
		Image: image.id, Name: name, Size: uint64(size), ObjectSize: store.ObjectSizeDefault,
	}})
	s.publish()
}

func (s *script) add(e events.Entry) {
	if s.batch == nil {
		s.batch = events.NewBatchBuilder(nil)
	}
	s.batch.Append(e)
	if s.batch.Size() > events.BatchBytesMax/4 {
		s.publish()
	}
}

// entry adds a change, and makes it in the expected bytes.
func (s *script) entry(image *scripted, e events.Event, offset uint64, data []byte) {
	s.changeOf(image, e, events.Part{}, offset, data)
}

func (s *script) changeOf(image *scripted, e events.Event, part events.Part, offset uint64, data []byte) {
	first, count := store.Objects(offset, uint64(len(data)), store.ObjectSizeDefault)
	next := s.end.Position + 1
	if s.batch != nil {
		next += events.Position(s.batch.Count())
	}
	var before []events.Position
	for index := first; index < first+count; index++ {
		before = append(before, image.versions[index])
		image.versions[index] = next
	}
	copy(image.content[offset:], data)
	s.add(events.Entry{Before: before, Part: part, Event: e})
}

func (s *script) publish() {
	s.t.Helper()
	if s.batch == nil {
		return
	}
	msg, _ := s.batch.Seal(s.tag, s.end, 0, events.InstantOf(time.Now()))
	s.batch = nil
	b, err := events.DecodeBatch(msg)
	if err != nil {
		s.t.Fatal(err)
	}
	s.append(b, msg, events.EntriesSubject("east", eastID))
}

// apply applies everything at the origin.
func (s *script) apply() {
	s.t.Helper()
	for _, m := range s.pending {
		if err := s.replica.Apply(m, 0); err != nil {
			s.t.Fatal(err)
		}
	}
	s.pending = nil
}

// settle applies everything at the origin and reports it safe.
func (s *script) settle() {
	s.t.Helper()
	s.apply()
	if _, err := s.replica.Checkpoint(context.Background()); err != nil {
		s.t.Fatal(err)
	}
	s.head()
}

// head says that the journal is safe to its end.
func (s *script) head() {
	s.lastHead = events.HeadAdvanced{Directory: eastID, Logged: s.end, Safe: s.end}
	s.sendHead()
}

// sendHead sends the last head, and has the feeds read all that is stored.
func (s *script) sendHead() {
	journal, head, seq := s.feed, s.lastHead, s.seq
	s.mu.Lock()
	defer s.mu.Unlock()
	s.repeatHead = func() {
		head.Disconnected = nil
		if s.disconnected.Load() {
			head.Disconnected = []string{"south.node", "west.node"}
		}
		journal.Head(&head, seq)
	}
	s.repeatHead()
}

func (s *script) mark() events.Mark { return s.end }

func (s *script) want(name string) []byte {
	for _, image := range s.images {
		if image.name == name {
			return image.content
		}
	}
	return nil
}

// handlers answer a first sync as an owner does.
func (s *script) handlers() []rpc.Handler {
	server := func() source.Server {
		return source.Server{
			Senders: followers.NewTracker(s.at.Node),
			ID:      eastID, Store: s.replica, Site: "east", Stream: s.stream().Name,
			Complete: func() bool { return true }, Followers: s,
			Compaction: s.compaction, Log: s.log, Feed: s.feed,
		}
	}
	status := api.DirectoryStatus.Handle(eastID, func(context.Context, api.Nothing) (api.Status, error) {
		at := s.replica.Applied()
		return api.Status{Position: at, Applied: at}, nil
	})
	reports := followers.Reports{Bus: s.at.Bus, Site: s.at.Node.Site.UUID, Directory: eastID, Followers: followers.NewTracker(s.at.Node)}
	return append(append(server().Handlers(), reports.Handlers()...), status)
}
