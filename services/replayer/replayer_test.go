package replayer

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
)

func TestMain(m *testing.M) {
	if err := sitetest.SetParallelism(3); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

const (
	eastID events.DirectoryID = "00112233aabbccdd"
	westID events.DirectoryID = "ddccbbaa33221100"
)

// origin is a directory at the other site, as much of an owner as a follower can see.
// Services never meet but in events, so its journal service is run by the tests in e2e;
// here a script of entries plays its part.
type origin struct {
	t    testing.TB
	site *sitetest.Site
	*script
	stopServing func()
}

func newOrigin(t testing.TB) *origin {
	t.Helper()
	at := sitetest.Start(t, "east")
	o := &origin{t: t, site: at, script: newScript(t, at)}
	o.serve()
	o.onReplaced = o.serve
	return o
}

// serve answers for the origin as it is now.
func (o *origin) serve() {
	o.t.Helper()
	if o.stopServing != nil {
		o.stopServing()
	}
	stop, err := rpc.Serve(context.Background(), o.site.Bus.Conn(), o.site.Log, append(o.handlers(),
		api.SharedResolve.At("vms").Handle(func(context.Context, events.DirectoryName) (api.Directory, error) {
			return api.Directory{ID: eastID, Pool: "vms", Path: "/prod", Role: events.Master}, nil
		}))...)
	if err != nil {
		o.t.Fatal(err)
	}
	o.stopServing = sync.OnceFunc(stop)
	o.t.Cleanup(o.stopServing)
}

// west starts a replayer that has east as its peer.
func west(t testing.TB, dir string, o *origin) (*Service, *sitetest.Site, func()) {
	t.Helper()
	at := sitetest.StartIn(t, "west", dir)
	addPeer(t, at, o.site.Node.Site, o.site.Server.URL())
	s, stop := startFollower(t, at)
	return s, at, stop
}

// levelWest starts an origin with one image, disk0, of a size in bytes and so many random
// changes, and a replayer at west that has all of it.
func levelWest(t testing.TB, size, changes int) (o *origin, s *Service, at *sitetest.Site, stop func()) {
	t.Helper()
	o = newOrigin(t)
	o.create("disk0", size)
	o.random(changes)
	o.settle()
	s, at, stop = west(t, sitetest.Folder(t), o)
	sitetest.Eventually(t, "west is level", s.level(o.mark()))
	return o, s, at, stop
}

func startFollower(t testing.TB, at *sitetest.Site) (*Service, func()) {
	return startFollowerWithResync(t, at, 0)
}

// startFollowerWithResync is startFollower with a resync request of that number.
func startFollowerWithResync(t testing.TB, at *sitetest.Site, resync uint64) (*Service, func()) {
	t.Helper()
	s := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log, Timeouts: sitetest.Timeouts(t, DefaultTimeouts()), JournalBytesMax: 1 << 30})
	stop := sitetest.Run(t, s.Run)
	<-s.Ready()
	_, err := s.Acquire(t.Context(), &events.AcquireRequested{
		Operation: "1", Directory: westID, Role: events.Slave, Epoch: 1,
		Pool: "vms", Path: "/prod", Resync: resync,
	})
	if err != nil {
		t.Fatalf("acquire: %v", err)
	}
	return s, stop
}

func (s *Service) level(mark events.Mark) func() bool {
	return func() bool {
		own := s.followers.Get(westID).Status.Copy()
		return own != nil && own.Applier.Marks().Applied.Same(mark) && own.Consistent()
	}
}

func (s *Service) received(mark events.Mark) func() bool {
	return func() bool {
		own := s.followers.Get(westID).Status.Copy()
		return own != nil && own.Inbox.Last().Same(mark)
	}
}

func content(t testing.TB, s *Service, image string, size int) []byte {
	t.Helper()
	dev, err := s.Exports().Open(t.Context(), "vms/prod/"+image)
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	defer func() { _ = dev.Close(t.Context()) }()
	if !dev.Info().ReadOnly {
		t.Error("the export of a follower can be written")
	}
	p := make([]byte, size)
	if err := dev.ReadAt(t.Context(), p, 0); err != nil {
		t.Fatalf("read: %v", err)
	}
	return p
}

func TestFollowerIsSyncedAndThenFollows(t *testing.T) {
	t.Parallel()
	o := newOrigin(t)
	o.create("disk0", 16<<20)
	o.random(200)
	o.settle()
	o.random(100) // logged, and not applied when the sync begins
	s, _, _ := west(t, sitetest.Folder(t), o)
	o.settle()
	sitetest.Eventually(t, "west holds what the journal held", s.level(o.mark()))
	if !bytes.Equal(content(t, s, "disk0", 16<<20), o.want("disk0")) {
		t.Fatal("west differs from east after the first sync")
	}
	o.random(300)
	o.create("disk1", 4<<20)
	o.random(100)
	o.settle()
	sitetest.Eventually(t, "west follows", s.level(o.mark()))
	for _, image := range []string{"disk0", "disk1"} {
		if !bytes.Equal(content(t, s, image, len(o.want(image))), o.want(image)) {
			t.Fatalf("%s at west differs from east", image)
		}
	}
}

func TestNothingIsKeptBeforeItsOriginReportsItSafe(t *testing.T) {
	t.Parallel()
	o, s, _, _ := levelWest(t, 4<<20, 0)
	kept := o.mark()
	o.random(50) // logged; no head says that it is safe
	sitetest.Eventually(t, "west has received it", s.received(o.mark()))
	if got := s.followers.Get(westID).Status.Marks().Logged; !got.Same(kept) {
		t.Fatalf("west kept up to %v, which its origin may still lose", got.Position)
	}
	o.settle()
	sitetest.Eventually(t, "west applies what is safe", s.level(o.mark()))
}

// A power failure at the origin takes what was not synced there. A follower that had
// received it goes on with what the origin writes instead: no split brain.
func TestOriginLosesItsUnsafeTail(t *testing.T) {
	t.Parallel()
	o, s, _, _ := levelWest(t, 4<<20, 50)
	safe := o.save()
	o.random(50)
	sitetest.Eventually(t, "west has received what will be lost", s.received(o.mark()))
	o.restore(safe)
	o.random(60)
	o.settle()
	sitetest.Eventually(t, "west follows the origin's new history", s.level(o.mark()))
	if !bytes.Equal(content(t, s, "disk0", 4<<20), o.want("disk0")) {
		t.Fatal("west differs from east after east lost its tail")
	}
}

// A copy that is promoted without its origin goes on to everything that it received.
func TestReleaseForPromotionKeepsWhatWasReceived(t *testing.T) {
	t.Parallel()
	for _, keepAll := range []bool{false, true} {
		o := newOrigin(t)
		o.create("disk0", 4<<20)
		o.settle()
		s, at, _ := west(t, sitetest.Folder(t), o)
		sitetest.Eventually(t, "west is level", s.level(o.mark()))
		want := o.mark()
		o.random(50)
		sitetest.Eventually(t, "west has received it", s.received(o.mark()))
		if keepAll {
			want = o.mark()
		}
		mark, quiesced, err := s.Release(t.Context(), &events.ReleaseRequested{
			Directory: westID, Role: events.Slave, Pool: "vms", Path: "/prod", KeepAll: keepAll,
		})
		if err != nil || !quiesced {
			t.Fatalf("release: quiesced %v, %v", quiesced, err)
		}
		stream := events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, westID)
		state, err := at.Bus.State(t.Context(), stream)
		if err != nil {
			t.Fatal(err)
		}
		end := mark
		err = at.Bus.ReadTo(t.Context(), stream, state.First, state.Last, func(m bus.Message) error {
			message, err := events.DecodeJournal(m.Data)
			end = message.Ends()
			return err
		})
		if err != nil || state.Last >= state.First && !end.Same(want) {
			t.Errorf("keep all %v: west's journal ends at %v, want %v (%v)", keepAll, end.Position, want.Position, err)
		}
		if keepAll && state.Last < state.First {
			t.Error("nothing was kept")
		}
	}
}

func TestFollowerGoesOnAfterRestart(t *testing.T) {
	t.Parallel()
	o, _, at, stop := levelWest(t, 16<<20, 300)
	stop()
	o.random(200)
	o.settle()
	s, _ := startFollower(t, at)
	sitetest.Eventually(t, "west is level again", s.level(o.mark()))
	if !bytes.Equal(content(t, s, "disk0", 16<<20), o.want("disk0")) {
		t.Fatal("west differs from east after a restart")
	}
}

func TestDivergedHistoryIsNeverApplied(t *testing.T) {
	t.Parallel()
	o, s, at, stop := levelWest(t, 4<<20, 20)
	before := content(t, s, "disk0", 4<<20)
	stop()

	// East loses its disk and begins another history under the same name.
	o.restartHistory()
	o.create("disk0", 4<<20)
	o.random(500)
	o.settle()
	s, _ = startFollower(t, at)
	sitetest.Eventually(t, "the divergence is noticed", func() bool {
		f := s.followers.Get(westID)
		return f.Status.IsIn(follow.SplitBrain)
	})
	if !bytes.Equal(content(t, s, "disk0", 4<<20), before) {
		t.Fatal("another history was applied")
	}
}

// A message that does not decode is not stored; the directory stops, visibly, and the rest of the
// copy is as it was.
func TestDamagedMessageStopsTheFollower(t *testing.T) {
	t.Parallel()
	o, s, _, _ := levelWest(t, 4<<20, 20)
	kept := o.mark()
	damaged := bytes.Clone(o.stored[len(o.stored)-1].data)
	damaged[len(damaged)/2] ^= 1
	o.store(events.EntriesSubject("east", eastID), damaged)
	sitetest.Eventually(t, "west says what is wrong", s.is(t, follow.Errored, "checksum is wrong"))
	if s.followers.Get(westID).Status.Describe().Broken {
		t.Error("the source's damage counts as the copy's")
	}
	if got := s.followers.Get(westID).Status.Marks().Logged; !got.Same(kept) {
		t.Errorf("west went on to %v", got.Position)
	}
	if !bytes.Equal(content(t, s, "disk0", 4<<20), o.want("disk0")) {
		t.Error("the copy changed")
	}
}

func TestExportsOfAFollowerRefuseWrites(t *testing.T) {
	t.Parallel()
	_, s, _, _ := levelWest(t, 4<<20, 0)
	dev, err := s.Exports().Open(t.Context(), "vms/prod/disk0")
	if err != nil {
		t.Fatal(err)
	}
	refused := func(what string, do func(done func(error))) {
		result := make(chan error, 1)
		do(func(err error) { result <- err })
		if err := <-result; fault.CodeOf(err) != fault.ReadOnly {
			t.Errorf("%s: %v", what, err)
		}
	}
	refused("write", func(done func(error)) { dev.Write(t.Context(), make([]byte, 512), 0, false, done) })
	refused("zero", func(done func(error)) { dev.Zero(t.Context(), nbd.ZeroRequest{Length: 512}, done) })
}

// A source that does not want this site as a follower any more is not followed, and
// nothing that is already here is lost by that.
func TestFollowerStopsWhenItsSourceSaysSo(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	o, s, _, _ := levelWest(t, 4<<20, 0)
	before := o.mark()
	o.forbid(fault.New(fault.Denied, "no peer any more"))
	sitetest.Eventually(t, "west stops and says why", func() bool {
		status, err := s.followers.Get(westID).Status.Query(t.Context())
		return err == nil && status.State != string(follow.Replaying) && strings.Contains(status.Error.String(), "no peer any more")
	})
	o.random(20)
	o.settle()
	if got := s.followers.Get(westID).Status.Marks().Logged; !got.Same(before) {
		t.Errorf("west went on to %v", got.Position)
	}
	o.forbid(nil)
	sitetest.Eventually(t, "west follows again", s.level(o.mark()))
}

// A first sync goes on only where the history is its own.
func TestFirstSyncGoesOnOnlyInItsHistory(t *testing.T) {
	t.Parallel()
	tag := func(generation events.Tag, site string, chain events.Chain) events.TagClaimed {
		number := generation << 12
		return events.TagClaimed{Tag: number, Site: site, Mark: events.Mark{Position: events.At(number, 0), Chain: chain}}
	}
	began := tag(2, "east", 7)
	for _, c := range []struct {
		name string
		tags []events.TagClaimed
		want bool
	}{
		{"the same tag", []events.TagClaimed{tag(1, "east", 5), tag(2, "east", 7)}, true},
		{"its owner opened it again", []events.TagClaimed{tag(2, "east", 7), tag(3, "east", 9)}, true},
		{"another site was promoted", []events.TagClaimed{tag(2, "east", 7), tag(3, "west", 9)}, false},
		{"another site, and back", []events.TagClaimed{tag(2, "east", 7), tag(3, "west", 9), tag(4, "east", 11)}, false},
		{"another history", []events.TagClaimed{tag(2, "east", 8)}, false},
		{"an older copy", []events.TagClaimed{tag(1, "east", 5)}, false},
	} {
		if got := follow.CanResumeSync(&began, c.tags); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
	if follow.CanResumeSync(nil, []events.TagClaimed{began}) {
		t.Error("a copy without a tag goes on")
	}
}

// random writes, discards and zeroes ranges of all images.
func (s *script) random(n int) {
	s.t.Helper()
	for range n {
		image := s.images[s.rand.IntN(len(s.images))]
		length := uint64(1 + s.rand.IntN(64<<10))
		offset := s.rand.Uint64N(uint64(len(image.content)) - length)
		switch s.rand.IntN(10) {
		case 0:
			s.entry(image, events.Discarded{Image: image.id, Offset: offset, Length: length}, offset, make([]byte, length))
		case 1:
			s.entry(image, events.Zeroed{Image: image.id, Offset: offset, Length: length}, offset, make([]byte, length))
		default:
			data := make([]byte, length)
			for i := range data {
				data[i] = byte(s.rand.Uint32())
			}
			s.entry(image, events.Written{Image: image.id, Offset: offset, Data: data}, offset, data)
		}
	}
	s.publish()
}

func seeded() *rand.Rand { return seededWith(7) }

func seededWith(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 11)) }

// Other tests run with other timeouts, and would not notice a change of those that users rely on.
func TestDefaultTimeouts(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	to := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log}).deps.Timeouts
	const want = "{Stall:10s Slow:10s Verify:1m0s Reseat:1m0s Vacant:1m0s Crowded:10s Request:5s Fetch:20s VerifyRequest:30s Confirm:1s " +
		"Handover:5s OtherPeers:1s OwnerRequest:2s Discard:3s Export:10s Close:1s SourceSearch:5s " +
		"ReopenBackoff:5s StuckBackoff:10s Drain:10s Level:10s}"
	if got := fmt.Sprintf("%+v", to); got != want {
		t.Errorf("the service runs with\n%s, want\n%s", got, want)
	}
}

// A client that connects while a replica replays its journal waits, and then reads all of it.
func TestClientWaitsForTheReplay(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	west.stopFollowing()
	dir, checkpoint := west.at.Node.ReplicaDir(west.id), sitetest.Folder(t)
	if err := os.CopyFS(checkpoint, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	west.follow()
	written := bytes.Repeat([]byte("replayed"), 1<<20)
	east.write("disk0", written, 0)
	west.sameAs(east)
	west.stopFollowing()
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(checkpoint, dir); err != nil {
		t.Fatal(err)
	}

	west.follow()
	if !bytes.Equal(content(t, west.follower, "disk0", len(written)), written) {
		t.Error("the client does not read what the journal holds")
	}
}

// Settings are followed live, and are known before anything is acquired after a restart.
func TestSettingsAreFollowedLive(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "west")
	run := func() (*Service, func()) {
		s := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log, Timeouts: sitetest.Timeouts(t, DefaultTimeouts())})
		stop := sitetest.Run(t, s.Run)
		<-s.Ready()
		return s, stop
	}
	publish := func(f events.Fact) {
		t.Helper()
		if _, err := at.Bus.Publish(t.Context(), events.StreamDirectories, f); err != nil {
			t.Fatal(err)
		}
	}
	s, stop := run()
	if got := s.directories.Settings(westID); got != (config.Settings{}) {
		t.Errorf("settings of nothing: %+v", got)
	}
	changed := s.directories.Changed()
	publish(&events.DirectoryConfigured{Directory: westID, Pool: "vms", Delay: time.Minute, TargetRPO: time.Second, SyncRate: 7})
	await(t, changed)
	want := config.Settings{Delay: time.Minute, TargetRPO: time.Second, SyncRate: 7}
	if got := s.directories.Settings(westID); got != want {
		t.Errorf("settings %+v, want %+v", got, want)
	}
	stop()

	s, _ = run()
	if got := s.directories.Settings(westID); got != want {
		t.Errorf("after a restart: %+v, want %+v", got, want)
	}
	changed = s.directories.Changed()
	publish(&events.DirectoryConfigured{Directory: westID, Pool: "vms", Delay: -1, SyncRate: 8})
	await(t, changed)
	if got := s.directories.Settings(westID); got != (config.Settings{SyncRate: 8}) {
		t.Errorf("the newest is not in force: %+v", got)
	}
	changed = s.directories.Changed()
	publish(&events.DirectoryForgotten{Directory: westID, Pool: "vms"})
	await(t, changed)
	if got := s.directories.Settings(westID); got != (config.Settings{}) {
		t.Errorf("settings of a directory that is gone: %+v", got)
	}
}

func await(t *testing.T, happened <-chan struct{}) {
	t.Helper()
	select {
	case <-happened:
	case <-time.After(sitetest.WaitTimeout):
		t.Fatal("nobody is told of a change")
	}
}
