package replayer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/services/journal"
	"tidemark/services/replayer/internal/follow"
	"tidemark/services/replayer/internal/standby"
)

const seatedImageSize = 8 << 20

// epochs numbers the seats that tests give out.
var epochs atomic.Uint64

// neighbour starts another node of a party's site, on the same NATS.
func (p *party) neighbour(node string) *party {
	p.t.Helper()
	at := *p.at
	at.Node.Name, at.Node.Data, at.Log = node, sitetest.Folder(p.t), p.at.Log.With("node", node)
	return nodeAt(p.t, &at, p.id)
}

// nodeAt starts a node that does not answer for its site's map.
func nodeAt(t testing.TB, at *sitetest.Site, id events.DirectoryID) *party {
	t.Helper()
	p := &party{t: t, at: at, id: id}
	p.restartOwner()
	p.restartFollower()
	return p
}

func (p *party) assignment(role events.Role, seatOfCopy bool) events.Assignment {
	return events.Assignment{Directory: p.id, Node: p.at.Node.Name, Role: role, Epoch: 10 + epochs.Add(1), Copy: seatOfCopy}
}

func (p *party) patiently() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	p.t.Cleanup(cancel)
	return ctx
}

// seat gives the node the seat of a copy.
func (p *party) seat(role events.Role) {
	p.t.Helper()
	p.owns.Store(false)
	if _, err := p.follower.Acquire(p.patiently(), &events.AcquireRequested{Assignment: p.assignment(role, true), Pool: "vms", Path: "/prod"}); err != nil {
		p.t.Fatalf("%s: seat: %v", p.at.Node.Name, err)
	}
	if p.condition().Condition == "" {
		p.t.Fatalf("%s: the acquire is answered before a condition is reported", p.at.Node.Name)
	}
}

func (p *party) unseat(remove bool) {
	p.t.Helper()
	r := &events.ReleaseRequested{Assignment: p.assignment(events.Slave, true), Pool: "vms", Path: "/prod", Remove: remove}
	if _, quiesced, err := p.follower.Release(p.patiently(), r); err != nil || !quiesced {
		p.t.Fatalf("%s: unseat: quiesced %v, %v", p.at.Node.Name, quiesced, err)
	}
}

// handOver releases an owner without a demotion.
func (p *party) handOver() {
	p.t.Helper()
	p.owns.Store(false)
	if _, _, err := p.owner.Release(p.patiently(), &events.ReleaseRequested{Assignment: p.assignment(events.Master, false), Pool: "vms", Path: "/prod"}); err != nil {
		p.t.Fatalf("%s: hand over: %v", p.at.Node.Name, err)
	}
}

// frozen returns what puts the node's files back as they are now, in use: as a kill would leave them.
func (p *party) frozen() (putBack func()) {
	p.t.Helper()
	folder, kept := p.at.Node.ReplicaDir(p.id), sitetest.Folder(p.t)
	sitetest.Eventually(p.t, "no checkpoint changes the files while they are copied", func() bool {
		before := fileVersions(folder)
		err := errors.Join(os.RemoveAll(kept), os.CopyFS(kept, os.DirFS(folder)))
		if vfs.IgnoreMissing(err) != nil {
			p.t.Fatal(err)
		}
		return err == nil && fileVersions(folder) == before
	})
	return func() {
		if err := errors.Join(os.RemoveAll(folder), os.CopyFS(folder, os.DirFS(kept))); err != nil {
			p.t.Fatal(err)
		}
	}
}

// fileVersions returns a text that changes when a file in a folder does.
func fileVersions(folder string) string {
	var all strings.Builder
	err := filepath.Walk(folder, func(name string, info os.FileInfo, err error) error {
		if err == nil {
			fmt.Fprintln(&all, name, info.Size(), info.ModTime())
		}
		return err
	})
	return fmt.Sprint(all.String(), err)
}

func lastOf[F events.Fact](p *party, subject string) (f F, sequence uint64) {
	m, err := p.at.Bus.Last(p.patiently(), events.StreamPositions, subject)
	if err == nil {
		fact, _ := events.Unmarshal(m.Data)
		f, _ = fact.(F)
	}
	return f, m.Sequence
}

func (p *party) condition() events.CopyReported {
	if f, _ := lastOf[*events.CopyReported](p, (&events.CopyReported{Directory: p.id, Client: p.follower.shared.Followers.Self()}).Subject()); f != nil {
		return *f
	}
	return events.CopyReported{}
}

func (p *party) awaitCondition(want events.Condition) (f events.CopyReported) {
	p.t.Helper()
	sitetest.Eventually(p.t, fmt.Sprintf("%s is %s", p.at.Node.Name, want), func() bool { f = p.condition(); return f.Condition == want })
	return f
}

func (p *party) awaitClient(want events.ClientState) {
	p.t.Helper()
	sitetest.Eventually(p.t, fmt.Sprintf("%s is %s", p.at.Node.Name, want), func() bool {
		f, _ := lastOf[*events.PositionCommitted](p, events.PositionSubject(p.id, p.follower.shared.Followers.Self()))
		return f != nil && f.State == want
	})
}

func (p *party) seatStatus() api.Status {
	p.t.Helper()
	s, err := api.DirectoryStatus.Call(p.patiently(), api.ToSeat(p.at.Bus.Conn(), events.SeatID{Directory: p.id, Node: p.at.Node.Name}), api.Nothing{})
	if err != nil {
		p.t.Fatalf("%s: status: %v", p.at.Node.Name, err)
	}
	return s
}

// contents returns the digests of all that the node exports.
func (p *party) contents() map[string][32]byte {
	p.t.Helper()
	names, err := p.exports().List(p.patiently())
	if err != nil {
		p.t.Fatal(err)
	}
	all := map[string][32]byte{}
	for _, name := range names {
		all[name] = p.digest(name)
	}
	return all
}

// copyOf waits until a seated copy is sound and level, and compares it with its owner.
func (p *party) copyOf(owner *party) {
	p.t.Helper()
	sitetest.Eventually(p.t, p.at.Node.Name+" is level with "+owner.at.Node.Name, func() bool {
		s := p.seatStatus()
		return s.State == string(follow.Replaying) && s.Applied.Same(owner.status().Position)
	})
	p.awaitCondition(events.CopySound)
	if diff := cmp.Diff(owner.contents(), p.contents()); diff != "" {
		p.t.Fatalf("%s differs from %s (-want +got):\n%s", p.at.Node.Name, owner.at.Node.Name, diff)
	}
}

// ownerWithImage returns the first node of a site, which owns a directory with a written image.
func ownerWithImage(t *testing.T, n1 *party) (*party, *rand.Rand) {
	t.Helper()
	rng := rand.New(rand.NewPCG(1, 2))
	n1.own("")
	must(n1, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: seatedImageSize})
	n1.scribble(rng, "disk0", seatedImageSize, 20)
	return n1, rng
}

// takeTurns passes a directory round three nodes, after a clean release and after kills.
func takeTurns(t *testing.T, n1, n2, n3 *party) {
	t.Helper()
	n2.seat(events.Slave)
	if c := n2.condition().Condition; c != events.CopyAbsent {
		t.Fatalf("without an owner a new copy is %s", c)
	}
	_, rng := ownerWithImage(t, n1)
	must(n1, api.SnapCreate, api.SnapRequest{Snapshot: "s"})
	n1.scribble(rng, "disk0", seatedImageSize, 10)
	must(n1, api.MarkSet, api.MarkRequest{Name: "before"})
	before := n1.read("vms/prod/disk0")
	n3.seat(events.Master)
	n1.scribble(rng, "disk0", seatedImageSize, 40)
	n2.copyOf(n1)
	n3.copyOf(n1)
	held := n2.follower.standbys.Get(n2.id)
	if n2.seat(events.Master); n2.follower.standbys.Get(n2.id) != held || n2.seatStatus().Role != events.Master {
		t.Error("another role is no renewal")
	}
	for i := range byte(5) {
		n1.write("disk0", []byte{i + 1}, 77)
		if got := n3.read("vms/prod/disk0")[77]; got != i+1 {
			t.Fatalf("a fresh connection to a copy reads %d after %d was acknowledged", got, i+1)
		}
	}

	sitetest.Eventually(t, "the owner has a checkpoint to go on from", func() bool { return n1.status().Committed.Entries > 0 })
	killedOwner := n1.frozen()
	n2.unseat(false)
	n1.scribble(rng, "disk0", seatedImageSize, 10) // which only the journal gives n2
	want := n1.contents()
	n1.handOver()
	if n3.read("vms/prod/disk0"); n3.condition().Condition != events.CopySound {
		t.Error("a copy is not sound while its owner is away")
	}
	n2.own("")
	if diff := cmp.Diff(want, n2.contents()); diff != "" {
		t.Fatalf("after a take-over (-want +got):\n%s", diff)
	}
	n2.scribble(rng, "disk0", seatedImageSize, 10)
	killedOwner()
	n1.seat(events.Master)
	n1.copyOf(n2)
	n3.copyOf(n2)
	if !n1.follower.standbys.Get(n1.id).Repairer.RebuiltAt.IsZero() {
		t.Error("a former owner was resynced, although the journal continues it")
	}

	killedCopy := n3.frozen()
	want = n2.contents()
	n2.handOver()
	n3.unseat(false)
	killedCopy()
	n3.own("")
	if diff := cmp.Diff(want, n3.contents()); diff != "" {
		t.Fatalf("after a take-over by a killed copy (-want +got):\n%s", diff)
	}
	must(n3, api.PastRestore, api.RestoreRequest{At: api.PointInTime{Mark: "before"}})
	n3.job(events.JobRestore, events.JobIsConcluded)
	if !bytes.Equal(n3.read("vms/prod/disk0"), before) {
		t.Error("a moment from before the copy's first sync is not restored")
	}
	n1.copyOf(n3)
}

func TestCopiesTakeOverInTurn(t *testing.T) {
	t.Parallel()
	n1 := newParty(t, "east", eastID)
	takeTurns(t, n1, n1.neighbour("n2"), n1.neighbour("n3"))
}

// A consumer would carry each message to the standby's node a second time.
func TestBusyCopyNeedsNoConsumer(t *testing.T) {
	t.Parallel()
	n1, rng := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	n2.seat(events.Master)
	n2.copyOf(n1)
	consumers, err := n1.at.Bus.Conn().SubscribeSync("$JS.API.CONSUMER.CREATE.>")
	if err != nil {
		t.Fatal(err)
	}
	for range 60 { // far more messages than a standby requests one by one
		n1.scribble(rng, "disk0", seatedImageSize, 1)
	}
	n2.copyOf(n1)
	for waiting, _, _ := consumers.Pending(); waiting > 0; waiting-- {
		if m, err := consumers.NextMsgWithContext(t.Context()); err != nil || strings.Contains(m.Subject, "JOURNAL") {
			t.Fatalf("a consumer was created: %+v, %v", m, err)
		}
	}
}

func TestCopiesTakeOverOnAReplicatedJournal(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	nodes := sitetest.StartCluster(t, "east", 3)
	takeTurns(t, nodeAt(t, nodes[0], eastID), nodeAt(t, nodes[1], eastID), nodeAt(t, nodes[2], eastID))
}

func TestCopyOutlivesItsJournal(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n1, rng := ownerWithImage(t, newParty(t, "east", eastID))
	level, away := n1.neighbour("level"), n1.neighbour("away")
	level.seat(events.Master)
	away.seat(events.Master)
	away.copyOf(n1)
	away.unseat(false)
	n1.scribble(rng, "disk0", seatedImageSize, 3)
	level.copyOf(n1)
	must(n1, api.JournalReset, api.JournalResetRequest{})
	n1.scribble(rng, "disk0", seatedImageSize, 3)
	level.copyOf(n1)
	level.awaitClient(events.ClientConnected)

	probe, err := follow.Dial(t.Context(), away.follower.links, events.PeerAdded{Peer: n1.at.Node.Site.UUID, SameSite: true}, nil, &away.follower.deps.Timeouts)
	if err != nil {
		t.Fatal(err)
	}
	defer probe.Leave()
	away.seat(events.Master)
	away.copyOf(n1)
	if used := must(n1, api.ImageList, api.Nothing{})[0].UsedBytes; probe.Transferred() == 0 || probe.Transferred() > used/2 {
		t.Errorf("%d bytes travelled to mend a copy of %d", probe.Transferred(), used)
	}
	want := n1.contents()
	for _, next := range []*party{level, away} {
		n1.handOver()
		next.unseat(false)
		next.own("")
		if diff := cmp.Diff(want, next.contents()); diff != "" {
			t.Fatalf("%s (-want +got):\n%s", next.at.Node.Name, diff)
		}
		n1 = next
	}
}

func TestFaultyCopyIsRepaired(t *testing.T) {
	tier.Medium(t)
	sitetest.OnDisk(t) // in memory the rebuild can meet the fault too, and the next one waits for a minute
	t.Parallel()
	var failure atomic.Pointer[syscall.Errno]
	disk := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if errno := failure.Load(); errno != nil && op.Kind == vfstest.OpWrite && filepath.Ext(op.Name) == ".img" {
			return *errno
		}
		return nil
	})
	n1, rng := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	n2.followOn(disk)
	n2.seat(events.Master)
	n2.copyOf(n1)
	for _, errno := range []syscall.Errno{syscall.ENOSPC, syscall.EFBIG} { // the files fail, and the image is quarantined
		n2.unseat(false)
		n2.seat(events.Master)
		failure.Store(&errno)
		n1.scribble(rng, "disk0", seatedImageSize, 3)
		if f := n2.awaitCondition(events.CopyFaulty); f.Error == "" {
			t.Errorf("%v: no cause is told", errno)
		}
		n1.scribble(rng, "disk0", seatedImageSize, 3)
		failure.Store(nil)
		n2.copyOf(n1)
	}
}

func TestCopyIsCompactedKeptAndRemoved(t *testing.T) {
	t.Parallel()
	n1, rng := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	n2.seat(events.SoftSlave)
	n2.copyOf(n1)
	must(n1, api.SnapCreate, api.SnapRequest{Snapshot: "s"})
	n1.scribble(rng, "disk0", seatedImageSize, 3)
	n2.copyOf(n1)
	must(n1, api.SnapRemove, api.SnapRequest{Snapshot: "s"})
	files, err := n2.follower.standbys.Get(n2.id).Served()
	if err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the copy's layers are merged", func() bool { return len(files.Layers()) == 1 })

	must(n1, api.ImageCreate, api.ImageCreateRequest{Image: "swap", Size: 1 << 20})
	must(n1, api.ImageFeature, api.ImageFeatureRequest{Image: "swap", Feature: events.FeatureLocal, Enabled: true})
	sitetest.Eventually(t, "a local image is refused", func() bool {
		_, err := n2.exports().Open(t.Context(), "vms/prod/swap")
		return fault.CodeOf(err) == fault.NotPrimary
	})
	if _, _, err := n2.follower.Release(t.Context(), &events.ReleaseRequested{Assignment: n2.assignment(events.Slave, false), Discard: true}); fault.CodeOf(err) != fault.Busy {
		t.Errorf("the discard of a seated copy: %v", err)
	}
	if len(n2.follower.statuses()) > 0 || len(n1.status().Replicas) > 0 {
		t.Error("a copy is shown as a directory, or as a replica at another site")
	}
	n2.unseat(true)
	n2.awaitClient(events.ClientRemoved)
	if _, _, err := store.Peek(vfs.OS(), n2.at.Node.ReplicaDir(n2.id)); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("the files after their removal: %v", err)
	}
	n1.write("disk0", []byte("the journal is still there"), 0)
	n2.seat(events.Slave)
	n2.awaitCondition(events.CopySound)
	n2.awaitClient(events.ClientConnected)

	fence := &events.PositionsFenced{Directory: n2.id, Node: "n2", Epoch: n2.assignment(events.Slave, true).Epoch}
	if _, err := n1.at.Bus.Publish(t.Context(), events.StreamPositions, fence); err != nil {
		t.Fatal(err)
	}
	n1.write("disk0", []byte("behind the fence"), 0)
	fenced := n2.follower.standbys.Get(n2.id)
	sitetest.Eventually(t, "a fenced copy lets go", func() bool {
		if own := fenced.Status.Copy(); own != nil {
			own.Applier.RequestCheckpoint()
		}
		select {
		case <-fenced.Dir.Ended():
			return errors.Is(fenced.Dir.Token.Check(t.Context()), applier.ErrFenced)
		default:
			return false
		}
	})
}

func TestCopyOutlastsAnOwnerThatBeginsEmpty(t *testing.T) {
	t.Parallel()
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	n2, empty := n1.neighbour("n2"), n1.neighbour("n3")
	n2.seat(events.Master)
	n2.copyOf(n1)
	had, stream := n2.seatStatus().Applied, n1.status().Stream
	n1.handOver()
	if err := n1.at.Bus.RemoveLog(t.Context(), stream); err != nil {
		t.Fatal(err)
	}
	empty.own("")
	n2.awaitCondition(events.CopyFaulty)
	sitetest.Eventually(t, "the copy says why it stays", func() bool { return bytes.Contains([]byte(n2.seatStatus().Error.String()), []byte("left as it is")) })
	n2.unseat(false)
	r, err := store.Open(vfs.OS(), n2.at.Node.ReplicaDir(n2.id))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Close() }()
	if !r.Applied().Same(had) {
		t.Errorf("the copy is at %v, and was at %v", r.Applied().Position, had.Position)
	}
}

// secondMaster gives the directory of a site that mirrors two masters, and returns the other node.
func (p *party) secondMaster() *party {
	p.t.Helper()
	other := p.neighbour("w2")
	for _, fact := range []events.Fact{
		&events.ClusterConfigured{Directory: p.id, Pool: "vms", Masters: 2},
		&events.DirectoryMapped{Directory: p.id, Pool: "vms", Node: "node", Role: events.Slave, Epoch: 2},
	} {
		if _, err := p.at.Bus.Publish(p.t.Context(), events.StreamDirectories, fact); err != nil {
			p.t.Fatal(err)
		}
	}
	return other
}

// All options of an NBD handshake share one deadline. That it has passed does not mean that the owner is away.
func TestLateExportOfALaggingCopyIsRefused(t *testing.T) {
	t.Parallel()
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.secondMaster()
	n2.seat(events.Master)
	n2.copyOf(n1)
	n2.set(events.DirectoryConfigured{Delay: time.Hour})
	sitetest.Eventually(t, "the copy holds back", func() bool {
		_, delayed := n2.follower.standbys.Get(n2.id).Status.Copy().Store.Markers().RecordedDue()
		return delayed
	})
	n1.write("disk0", []byte{1}, 0)
	late, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := n2.exports().Open(late, "vms/prod/disk0"); fault.CodeOf(err) != fault.NotReady {
		t.Errorf("the export of a copy that lacks a write opens with %v", err)
	}
}

func TestCopiesAtASiteThatMirrors(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := newPair(t)
	_, rng := ownerWithImage(t, east)
	w2 := west.secondMaster()
	west.follow()
	w2.seat(events.Master)
	west.sameAs(east)
	west.awaitCondition(events.CopySound)
	w2.copyOf(west)
	east.scribble(rng, "disk0", seatedImageSize, 5)
	west.sameAs(east)
	w2.copyOf(west)

	shown := w2.contents()
	west.set(events.DirectoryConfigured{Delay: time.Hour})
	sitetest.Eventually(t, "both hold back", func() bool {
		_, follower := west.follower.followers.Get(west.id).Status.Copy().Store.Markers().RecordedDue()
		_, seated := w2.follower.standbys.Get(w2.id).Status.Copy().Store.Markers().RecordedDue()
		return follower && seated
	})
	east.scribble(rng, "disk0", seatedImageSize, 5)
	sitetest.Eventually(t, "the copy has it safe", func() bool { return w2.seatStatus().Safe.Same(east.status().Position) })
	if s := w2.seatStatus(); !cmp.Equal(shown, w2.contents()) || s.Lag.Entries == 0 || s.Lag.Seconds == 0 {
		t.Errorf("the delay is not kept, or not shown: %+v", s.Lag)
	}
	west.set(events.DirectoryConfigured{})
	west.sameAs(east)
	w2.copyOf(west)

	west.restart(1) // a resync recreates the site's journal
	west.ends(west.job(events.JobResync, events.JobIsConcluded), events.JobCompleted)
	east.scribble(rng, "disk0", seatedImageSize, 5)
	west.sameAs(east)
	w2.copyOf(west)
	sitetest.Eventually(t, "the copy knows of the resync", func() bool {
		files, err := w2.follower.standbys.Get(w2.id).Served()
		return err == nil && files.Resynced() == 1
	})

	west.seat(events.Master) // the seats change places
	w2.follow()
	east.scribble(rng, "disk0", seatedImageSize, 5)
	w2.sameAs(east)
	west.copyOf(w2)
	if len(w2.notes(events.ResyncStarted)) != 1 || len(w2.notes(events.SyncStarted)) != 1 {
		t.Error("a copy was synced anew, or told of its first sync as the directory's")
	}
}

func TestJobsAndHistoryGoOnAfterATakeOver(t *testing.T) {
	t.Parallel()
	n1, rng := ownerWithImage(t, newParty(t, "east", eastID))
	early, late := n1.neighbour("early"), n1.neighbour("late")
	early.seat(events.Master)
	early.copyOf(n1)
	moment, then := must(n1, api.MarkSet, api.MarkRequest{Name: "then"}), n1.read("vms/prod/disk0")
	n1.scribble(rng, "disk0", seatedImageSize, 5)
	must(n1, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: "origin"})
	must(n1, api.SnapProtect, api.SnapRequest{Image: "disk0", Snapshot: "origin"})
	must(n1, api.ImageClone, api.ImageCloneRequest{Image: "disk0", Snapshot: "origin", NewName: "clone"})
	n1.scribble(rng, "clone", seatedImageSize, 10)
	job := must(n1, api.ImageCommit, api.CommitRequest{Image: "clone", Active: true})
	sitetest.Eventually(t, "the job is ready", func() bool { return must(n1, api.JobInfo, api.JobRequest{ID: job.ID}).Ready })
	late.seat(events.Master)
	n1.scribble(rng, "clone", seatedImageSize, 5)
	early.copyOf(n1)
	late.copyOf(n1)

	want, merged := n1.contents(), n1.read("vms/prod/clone")
	n1.handOver()
	late.unseat(false)
	late.own("")
	if diff := cmp.Diff(want, late.contents()); diff != "" {
		t.Fatalf("after a take-over (-want +got):\n%s", diff)
	}
	if _, err := ask(late, api.JobControl, api.JobVerbRequest{ID: job.ID, Verb: events.JobPivot}); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the job has pivoted", func() bool {
		return must(late, api.JobInfo, api.JobRequest{ID: job.ID}).Ending == events.JobPivoted
	})
	if !bytes.Equal(late.read("vms/prod/disk0"), merged) {
		t.Error("the parent is not what its clone was")
	}
	early.copyOf(late)

	const forkID = events.DirectoryID("00112233aabbccff")
	fork := &events.AcquireRequested{
		Directory: forkID, Role: events.Master, Epoch: 1, Pool: "vms", Path: "/fork",
		ClonedFrom: &events.Source{Directory: late.id, Name: "vms/prod", Position: moment.Position, Node: "late"},
	}
	if _, err := late.owner.Acquire(late.patiently(), fork); err != nil {
		t.Fatal(err)
	}
	fork.Node, fork.Copy = "early", true
	if _, err := early.follower.Acquire(early.patiently(), fork); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the cloned directory has a copy", func() bool { _, err := early.follower.standbys.Get(forkID).Served(); return err == nil })
	if !bytes.Equal(late.read("vms/fork/disk0"), then) || !bytes.Equal(early.read("vms/fork/disk0"), then) {
		t.Error("the clone of a moment from before the take-over is not that moment")
	}
}

func TestFaultyCopyLetsTheJournalMoveOn(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	const limit = 128 << 20
	var full atomic.Bool
	n1 := newParty(t, "east", eastID)
	n1.stopOwner()
	n1.owner = journal.New(journal.Deps{Bus: n1.at.Bus, Node: n1.at.Node, Log: n1.at.Log, Timeouts: sitetest.Timeouts(t, journal.DefaultTimeouts()), JournalBytesMax: limit, Lag: journal.LagLimits{Bytes: -1}})
	sitetest.Run(t, n1.owner.Run)
	<-n1.owner.Ready()
	ownerWithImage(t, n1)
	n2 := n1.neighbour("n2")
	n2.followOn(vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if full.Load() && op.Kind == vfstest.OpWrite && filepath.Ext(op.Name) == ".img" {
			return syscall.ENOSPC
		}
		return nil
	}))
	n2.seat(events.Master)
	n2.copyOf(n1)
	full.Store(true)
	for i := range limit/seatedImageSize + 4 { // the owner would wait for the copy for ever
		n1.write("disk0", bytes.Repeat([]byte{byte(i + 1)}, seatedImageSize), 0)
	}
	n2.awaitCondition(events.CopyFaulty)
	tries := func() bool { return n2.follower.standbys.Get(n2.id).Status.Jobs.Meter.Load() != nil }
	sitetest.Eventually(t, "a resync has failed", func() bool { return tries() && n2.seatStatus().State == string(follow.Errored) })
	if _, err := os.Stat(n2.at.Node.ReplicaDir(n2.id)); err != nil {
		t.Errorf("the old files are given up for a resync that stores nothing: %v", err)
	}
	full.Store(false)
	n2.copyOf(n1)
	n2.awaitClient(events.ClientConnected)
}

// The content of such a copy is unknown, so it cannot be compared with the owner's.
func TestCopyThatCannotBeOpenedIsNotRebuilt(t *testing.T) {
	t.Parallel()
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	n2.seat(events.Master)
	n2.copyOf(n1)
	n2.unseat(false)
	folder := n2.at.Node.ReplicaDir(n2.id)
	n2.followOn(vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		if op.Kind == vfstest.OpOpen && filepath.Dir(op.Name) == filepath.Join(folder, "layers") {
			return syscall.EACCES
		}
		return nil
	}))
	n2.seat(events.Master)
	n2.awaitCondition(events.CopyFaulty)
	k := n2.follower.standbys.Get(n2.id)
	// The standby itself gets here only after several seconds of failures, so the test uses a repairer of its own.
	m := standby.New(k.Dir, events.Master, standby.Config{Links: n2.follower.links, Lanes: standby.NewLanes()}).Repairer
	if err := m.Rebuild(n2.patiently()); !errors.Is(err, syscall.EACCES) && !errors.Is(err, vfs.ErrLocked) {
		t.Errorf("the repair ends with %v", err)
	}
	if begun, err := vfs.OS().Exists(store.StagingDir(folder)); begun || err != nil {
		t.Errorf("a new copy was begun: %v", err)
	}
}

// A copy that was given up while its node was dead is removed under a fenced epoch. That must not cost the node
// all else that it holds.
func TestRemovingAFencedCopyEndsNoIncarnation(t *testing.T) {
	t.Parallel()
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	n2.seat(events.Slave)
	n2.copyOf(n1)
	n2.unseat(false)
	seat := n2.assignment(events.Slave, true)
	if _, err := n1.at.Bus.Publish(t.Context(), events.StreamPositions, &events.PositionsFenced{Directory: n2.id, Node: "n2", Epoch: seat.Epoch}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := n2.follower.Release(n2.patiently(), &events.ReleaseRequested{Assignment: seat, Pool: "vms", Path: "/prod", Remove: true}); err != nil {
		t.Fatal(err)
	}
	n2.awaitClient(events.ClientRemoved)
	select {
	case <-n2.follower.Fenced():
		t.Error("the incarnation that removed the copy takes itself for dead")
	default:
	}
}
