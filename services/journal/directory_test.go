package journal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/ops"
)

// gated is a syncer whose syncs wait while the gate is locked.
type gated struct {
	bus.Syncer
	gate sync.RWMutex
}

func (g *gated) Sync(ctx context.Context, stream string) error {
	g.gate.RLock()
	defer g.gate.RUnlock()
	return g.Syncer.Sync(ctx, stream)
}

// An operation whose client has given up keeps writers paused until it is applied. A write admitted earlier would be
// checked against the size that is about to change, and be logged as an entry that no copy can apply.
func TestOperationKeepsTheDirectoryUntilItIsApplied(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	g := &gated{Syncer: at.Server}
	b, err := bus.Connect(bus.Config{Name: "gated", Syncer: g, Log: at.Log, Dial: at.Server.Dial, Options: []nats.Option{at.Server.InProcess()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	at.Bus = b
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	write(t, dev, pattern(1, 4096), 6<<20, true)
	od := d.opened

	ctx, giveUp := context.WithCancel(t.Context())
	operated, wrote := make(chan error, 1), make(chan error, 1)
	g.gate.Lock()
	go func() {
		err := od.operations.OnImage(ctx, ops.Operation{Isolation: ops.Exclusive}, "disk0", func(image *store.Image) (events.Event, error) {
			defer giveUp()
			return events.ImageResized{Image: image.ID(), Size: 5 << 20}, nil
		})
		operated <- err
	}()
	<-ctx.Done()
	go dev.Write(t.Context(), pattern(2, 4096), 6<<20, false, func(err error) { wrote <- err })
	if err := <-operated; fault.CodeOf(err) != fault.Timeout {
		t.Errorf("an operation that nobody waits for: %v", err)
	}
	g.gate.Unlock()
	if err := <-wrote; fault.CodeOf(err) != fault.NoSpace {
		t.Errorf("a write beyond the new end: %v", err)
	}
	write(t, dev, pattern(3, 4096), 1<<20, true)
	if status, err := d.status(t.Context()); err != nil || status.State != string(Ready) {
		t.Errorf("state %q %s, %v", status.State, status.Error, err)
	}
}

func release(t testing.TB, s *Service, d *directory, demote bool) {
	t.Helper()
	_, quiesced, err := s.Release(t.Context(), &events.ReleaseRequested{
		Directory: d.dir.ID, Role: events.Master, Pool: "vms", Path: "/prod", Demote: demote,
	})
	if err != nil || !quiesced {
		t.Fatalf("release: quiesced %v, %v", quiesced, err)
	}
}

// failures counts in a log how often directories have failed.
type failures struct {
	slog.Handler
	n *atomic.Int32
}

func (f failures) Handle(ctx context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "directory failed") {
		f.n.Add(1)
	}
	return f.Handler.Handle(ctx, r)
}

func (f failures) WithAttrs(attrs []slog.Attr) slog.Handler {
	return failures{f.Handler.WithAttrs(attrs), f.n}
}

// What was demoted takes no writes again without a promotion, however often the map says
// that this node holds it: the other site may be primary by now.
func TestDemotedDirectoryIsNotOpened(t *testing.T) {
	t.Parallel()
	_, s, d, _ := owning(t, 8<<20)
	release(t, s, d, true)
	release(t, s, d, true) // again, as after a lost answer
	r := &events.AcquireRequested{
		Directory: d.dir.ID, Role: events.Master, Epoch: 2, Pool: "vms", Path: "/prod",
	}
	if _, err := s.Acquire(t.Context(), r); fault.CodeOf(err) != fault.NotPrimary {
		t.Fatalf("acquire what was demoted: %v", err)
	}
	r.Promote = events.TagPromoted
	if _, err := s.Acquire(t.Context(), r); err != nil {
		t.Fatalf("promote what was demoted: %v", err)
	}
}

// A promotion that is refused stays refused: trying again must not turn it into an
// ordinary opening.
func TestRefusedPromotionStaysRefused(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	failed := failures{at.Log.Handler(), new(atomic.Int32)}
	at.Log = slog.New(failed)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	release(t, s, d, false)
	d = s.start(&events.AcquireRequested{
		Directory: d.dir.ID, Role: events.Master, Epoch: 2, Pool: "vms", Path: "/prod",
		Promote: events.TagPromoted, // although it was never demoted
	})
	sitetest.Eventually(t, "the promotion is refused three times", func() bool { return failed.n.Load() >= 3 })
	if d.openings != 0 {
		t.Fatal("a refused promotion has opened the directory")
	}
}

// A tag whose entries run out is followed by another, and clients notice nothing.
func TestUsedUpTagIsFollowedByAnother(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	first := d.opened.claim.Load()
	d.opened.writer.SetMaxEntry(20)
	data := pattern(1, 700_000) // runs of three
	for i := range 30 {
		write(t, dev, data, uint64(i)*4096, i%7 == 0)
	}
	last := d.opened.claim.Load()
	if last.Reason != events.TagFull || last.Tag <= first.Tag {
		t.Errorf("after 90 entries in tags of 20 the tag is %d (%s), which was %d", last.Tag, last.Reason, first.Tag)
	}
	select {
	case <-dev.Ended():
		t.Error("the session ended")
	default:
	}
	for _, tag := range d.opened.Store.Tags()[1:] {
		if tag.Predecessor.Position.Entry() > 20 {
			t.Errorf("tag %d follows entry %v", tag.Tag, tag.Predecessor.Position)
		}
	}
	stop()
	s, _ = start(t, at)
	acquire(t, s)
	if got := read(t, open(t, s, "vms/prod/disk0"), 29*4096, len(data)); string(got) != string(data) {
		t.Error("the last write is lost")
	}
}

// A log that has no space even for a claim still serves its followers, because only they can free space.
func TestBrimfulJournalServesItsFollowers(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 1<<20)
	name := d.opened.Journal.Name()
	stop()
	m, err := jetstream.New(at.Bus.Conn())
	wantNil(t, err)
	stream, err := m.Stream(t.Context(), name)
	wantNil(t, err)
	brimful := stream.CachedInfo().Config
	brimful.MaxMsgs = int64(stream.CachedInfo().State.Msgs)
	_, err = m.UpdateStream(t.Context(), brimful)
	wantNil(t, err)

	s, _ = start(t, at)
	d = s.start(&events.AcquireRequested{
		Directory: d.dir.ID, Role: events.Master, Epoch: 1, Pool: "vms", Path: "/prod",
	})
	request := api.SyncBeginRequest{Follower: "east.other", Site: at.Node.Site.UUID}
	sitetest.Eventually(t, "a follower is answered", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := source.SyncBegin.Do(ctx, api.AsFollower(api.ToHost(at.Bus.Conn(), d.dir.ID), events.RevisionNewest), request)
		return err == nil
	})
	sitetest.Eventually(t, "a tag finds no room", func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.full != nil
	})
	if od, err := d.current(); err == nil {
		t.Errorf("the journal still had room for tag %d", od.claim.Load().Tag)
	}
}

// The replayer's first look at the copy may come after the request, and would take that for an old one.
func TestResyncCountsThatFollowsTheDemotionOfADamagedCopy(t *testing.T) {
	t.Parallel()
	_, s, d, _ := owning(t, 8<<20)
	release(t, s, d, false)
	wantNil(t, os.WriteFile(filepath.Join(d.dir.Folder(), "meta.db"), []byte("damaged"), 0o600))
	release(t, s, d, true)
	if seen, err := store.RecordDamage(s.deps.FS, d.dir.Folder(), 1); seen != 0 || err != nil {
		t.Errorf("requests up to %d do not count: %v", seen, err)
	}
}

// Listeners are told once that a directory closes, before it is closed for its clients, and once
// that it is closed; a directory that was not open says neither.
func TestClosingIsTold(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(s *Service, d *directory, stop func()){
		"released": func(s *Service, d *directory, _ func()) { wantNil(t, s.stop(d)) },
		"stopped":  func(_ *Service, _ *directory, stop func()) { stop() },
	} {
		t.Run(name, func(t *testing.T) {
			at := sitetest.Start(t, "east")
			s, stop := start(t, at)
			d := acquire(t, s)
			end(s, d, stop)
			stop()
			var turns []events.Lifecycle
			for _, n := range notes(t, at) {
				turns = append(turns, n.What)
				if n.What != events.Opened && n.Mark != d.opened.Applier.Marks().Committed && n.What != events.Closing {
					t.Errorf("%s at %+v", n.What, n.Mark)
				}
			}
			if len(turns) != 3 || turns[0] != events.Opened || turns[1] != events.Closing || turns[2] != events.Closed {
				t.Errorf("told of %q", turns)
			}
		})
	}
}

// A directory is removed as empty only if its log shows that after the release: whether or not it is open, and however
// little of the log its copy has.
func TestOnlyWhatIsEmptyIsRemoved(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	remove := func() error {
		t.Helper()
		_, quiesced, err := s.Release(t.Context(), &events.ReleaseRequested{
			Directory: d.dir.ID, Role: events.Master, Pool: "vms", Path: "/prod", Remove: true, IfEmpty: true,
		})
		if (err == nil) != quiesced {
			t.Errorf("quiesced %v, %v", quiesced, err)
		}
		return err
	}
	create(t, d, "disk0", 8<<20)
	if err := remove(); fault.CodeOf(err) != fault.Busy {
		t.Fatalf("a directory with an image is removed: %v", err)
	}
	// It is not open, and its copy is gone, but the log still has the image.
	stop()
	if err := store.Destroy(vfs.OS(), at.Node.ReplicaDir(d.dir.ID)); err != nil {
		t.Fatal(err)
	}
	s, _ = start(t, at)
	if err := remove(); fault.CodeOf(err) != fault.Busy {
		t.Fatalf("a directory with an image in its log is removed: %v", err)
	}
	d = acquire(t, s)
	if _, err := call(t, at, d, api.ImageRemove, map[string]string{"image": "disk0"}); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second time the answer was lost
		if err := remove(); err != nil {
			t.Errorf("an empty directory is not removed: %v", err)
		}
	}
	if _, err := store.Open(vfs.OS(), at.Node.ReplicaDir(d.dir.ID)); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("its copy is still there: %v", err)
	}
	if _, err := at.Bus.ExistingLog(t.Context(), events.JournalStream(d.dir.Name, d.dir.ID)); !errors.Is(err, bus.ErrNotFound) {
		t.Errorf("its journal is still there: %v", err)
	}
}

// journalStates is the table of doc.go: from each state, where it may lead.
const journalStates = `
closed     opening
opening    replaying restarting failed fenced closing
replaying  flushing restarting failed fenced closing
flushing   ready restarting failed fenced closing
ready      importing stopping restarting failed fenced
importing  ready stopping restarting failed fenced
stopping   closing
closing    closed
restarting opening closing
failed     opening closing
fenced     closing
`

// Every pair of states is allowed or is not, as the table says.
func TestTransitions(t *testing.T) {
	t.Parallel()
	may := map[string][]string{}
	var states []string
	for line := range strings.SplitSeq(strings.TrimSpace(journalStates), "\n") {
		fields := strings.Fields(line)
		states = append(states, fields[0])
		may[fields[0]] = fields[1:]
	}
	for _, from := range states {
		for _, to := range states {
			got, err := next(State(from), State(to))
			if allowed := slices.Contains(may[from], to); allowed != (err == nil) {
				t.Errorf("from %s to %s: %v", from, to, err)
			} else if allowed && got != State(to) || !allowed && got != State(from) {
				t.Errorf("from %s to %s led to %s", from, to, got)
			}
		}
	}
	for i, want := range []State{Restarting, Restarting, Restarting, Restarting, Failed, Failed} {
		if got := afterFailure(i + 1); got != want {
			t.Errorf("after %d failures in a row: %s", i+1, got)
		}
	}
	for _, state := range states {
		serves := state == "ready" || state == "importing"
		broken := state == "restarting" || state == "failed" || state == "fenced"
		if s := State(state); s.serves() != serves || s.broken() != broken {
			t.Errorf("%s: serves %v, broken %v", s, s.serves(), s.broken())
		}
	}
}

// Other tests run with other timeouts, and would not notice a change of those that users rely on.
func TestDefaultTimeouts(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	to := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log}).deps.Timeouts
	const want = "{Full:30s Append:30s Drain:30s FrontClose:10s Quorum:15s Release:10s LagGrace:10s ReplicaSilence:7s " +
		"SiteAway:4s CloneSilence:30s TrashRead:30s Freeze:20s Thaw:10s ExportSilence:2m0s ClientAway:5s Election:5s StaleLeader:5s ReleaseFaulty:1s " +
		"DiskCheck:1s Announce:2s CloseNotice:1s Acquire:10s Resume:30s Accept:2s PeerRequest:5s}"
	if got := fmt.Sprintf("%+v", to); got != want {
		t.Errorf("the service runs with\n%s, want\n%s", got, want)
	}
	if to.LagGrace >= to.Full || to.LagGrace < 2*applier.CheckpointInterval {
		t.Error("a lagging follower must get two checkpoints, and be disconnected before writers are refused")
	}
	if to.Quorum <= to.Election+events.LeaseWait {
		t.Error("writers must outlast an election and a take-over")
	}
}
