package journal

import (
	"bytes"
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/writer"
)

// hasty sets timeouts that a test can wait for.
func hasty(to *Timeouts) {
	unhurried(to)
	to.Quorum, to.DiskCheck = time.Second, 20*time.Millisecond
}

// unhurried sets timeouts with which a node gives nothing up, however busy the machine is.
func unhurried(to *Timeouts) {
	to.Election, to.ReleaseFaulty = 600*time.Millisecond, 100*time.Millisecond
	to.StaleLeader, to.DiskCheck = sitetest.Distant, sitetest.Distant
}

// nodeRig starts the service of a node. It holds nothing yet.
func nodeRig(t *testing.T, at *sitetest.Site, node string, timeouts func(*Timeouts)) *jobRig {
	t.Helper()
	r, data := &jobRig{t: t, at: at}, sitetest.Folder(t)
	r.repair()
	r.s, r.stop = with(t, at, func(d *Deps) {
		d.Node.Name, d.Node.Data, d.Settings = node, data, DefaultSettings()
		timeouts(&d.Timeouts)
		d.Settings.CheckpointAge = writer.CheckpointIntervalMin
		d.FS = vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error { return (*r.rule.Load())(op) })
	})
	return r
}

// clusterRig owns a directory with three masters, and an image disk0.
func clusterRig(t *testing.T, at *sitetest.Site, timeouts func(*Timeouts)) *jobRig {
	t.Helper()
	r := nodeRig(t, at, "n1", timeouts)
	r.d = acquire(t, r.s)
	r.decide(&events.ClusterConfigured{Directory: r.d.dir.ID, Pool: "vms", Masters: 3})
	r.reported(events.CopySound)
	return r
}

// decide says something in policy's place.
func (r *jobRig) decide(fact events.Fact) {
	r.t.Helper()
	wantNil(r.t, second(r.at.Bus.Publish(r.t.Context(), events.StreamDirectories, fact)))
}

// quorum has the masters come to an outcome, and returns when the owner knows.
func (r *jobRig) quorum(outcome events.Outcome) {
	r.t.Helper()
	r.decide(&events.QuorumChanged{Directory: r.d.dir.ID, Pool: "vms", Outcome: outcome, Reason: "n2 and n3 are silent"})
	sitetest.Eventually(r.t, "the owner knows", func() bool { return r.d.opened.writer.Blocked() != (outcome == events.OutcomeAgreed) })
}

func (r *jobRig) report(id events.DirectoryID) (f events.CopyReported) {
	subject := (&events.CopyReported{Directory: id, Client: r.s.followers.Self()}).Subject()
	if m, err := r.at.Bus.Last(r.t.Context(), events.StreamPositions, subject); err == nil {
		fact, err := events.Unmarshal(m.Data)
		wantNil(r.t, err)
		f = *fact.(*events.CopyReported)
	}
	return f
}

func (r *jobRig) reported(want events.Condition) {
	r.t.Helper()
	sitetest.Eventually(r.t, "the copy is reported "+string(want), func() bool { return r.report(r.d.dir.ID).Condition == want })
}

func demandNoQuorum(t *testing.T, text string, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if fault.CodeOf(err) != fault.NoQuorum || !strings.Contains(err.Error(), text) || nbd.Errno(err) != wire.EIO || fault.ExitCode(err) != 5 {
			t.Errorf("%v; want no_quorum: %s", err, text)
		}
	}
}

func TestWritesWaitForTheMastersAndReadsDoNot(t *testing.T) {
	t.Parallel()
	r := clusterRig(t, sitetest.Start(t, "east"), unhurried)
	create(t, r.d, "disk0", 1<<20)
	dev, before, first, last := open(t, r.s, "vms/prod/disk0"), pattern(1, 4096), pattern(2, 4096), pattern(3, 2048)
	write(t, dev, before, 0, false)

	r.quorum(events.OutcomeNoQuorum)
	buffer := bytes.Clone(first)
	waiting := []<-chan error{later(t, dev, buffer, 0, false), later(t, dev, last, 0, true)}
	clear(buffer)
	if !bytes.Equal(read(t, dev, 0, 4096), before) || len(waiting[0]) > 0 {
		t.Error("a write was taken without a quorum")
	}
	if s := r.d.localStatus(); s.State != "no_quorum" || !strings.Contains(s.Error.String(), "n2 and n3") {
		t.Errorf("status: %s: %s", s.State, s.Error)
	}
	r.quorum(events.OutcomeAgreed)
	wantNil(t, <-waiting[0], <-waiting[1])
	if !bytes.Equal(read(t, dev, 0, 4096), append(last, first[2048:]...)) {
		t.Error("the writes that waited are not there in their order")
	}
}

// A client that gives its session up and sends again by a new one must not find the old writes over the new.
func TestWritesThatWaitKeepTheirOrderAcrossSessions(t *testing.T) {
	t.Parallel()
	r := clusterRig(t, sitetest.Start(t, "east"), unhurried)
	create(t, r.d, "disk0", 1<<20)
	old, next, newest := open(t, r.s, "vms/prod/disk0"), open(t, r.s, "vms/prod/disk0"), pattern(2, 512)
	r.quorum(events.OutcomeNoQuorum)
	var waiting []<-chan error
	for range 2000 {
		waiting = append(waiting, later(t, old, pattern(1, 512), 0, false))
	}
	waiting = append(waiting, later(t, next, newest, 0, false))
	r.quorum(events.OutcomeAgreed)
	for _, answer := range waiting {
		wantNil(t, <-answer)
	}
	if !bytes.Equal(read(t, next, 0, 512), newest) {
		t.Error("an older write lies over the newest")
	}
}

func TestWithoutTheMastersChangesAreRefusedAndJobsWait(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	r := clusterRig(t, sitetest.Start(t, "east"), hasty)
	planned := copyingJobs(1 << 20)[events.JobFlatten](r)
	job := r.runs(r.begin(planned.request, planned.body(api.Pacing{Bandwidth: 1 << 20})))
	dev := open(t, r.s, "vms/prod/clone")

	r.quorum(events.OutcomeNoQuorum)
	trimmed := make(chan error, 1)
	dev.Zero(t.Context(), nbd.ZeroRequest{Length: 4096, Trim: true}, func(err error) { trimmed <- err })
	demandNoQuorum(t, "n2 and n3 are silent", <-later(t, dev, pattern(9, 4096), 0, false), <-trimmed,
		r.try(api.ImageCreate, api.ImageCreateRequest{Image: "other", Size: 4096}))
	r.shows(planned.after)

	release(t, r.s, r.d, false)
	r.d = acquire(t, r.s)
	demandNoQuorum(t, "n2 and n3 are silent", <-later(t, open(t, r.s, "vms/prod/clone"), pattern(9, 4096), 0, false))
	r.quorum(events.OutcomeAgreed)
	r.ends(job, events.JobCompleted)
	r.shows(planned.after)
}

func TestJobGoesOnAtAnotherMaster(t *testing.T) {
	t.Parallel()
	for what, prepare := range copyingJobs(1 << 20) {
		t.Run(string(what), func(t *testing.T) {
			at := sitetest.Start(t, "east")
			r := nodeRig(t, at, "n1", hasty)
			r.d = acquire(t, r.s)
			release(t, r.s, r.d, false)
			next := nodeRig(t, at, "n2", hasty) // has the files of an older owner
			next.d = acquire(t, next.s)
			release(t, next.s, next.d, false)
			r.decide(&events.ClusterConfigured{Directory: r.d.dir.ID, Pool: "vms", Masters: 3})
			r.d = acquire(t, r.s)
			planned := prepare(r)
			job := r.runs(r.begin(planned.request, planned.body(api.Pacing{Bandwidth: crawl})))
			release(t, r.s, r.d, false)

			next.d = acquire(t, next.s)
			next.say(job, events.JobLimit)
			next.ends(job, events.JobCompleted)
			next.shows(planned.after)
		})
	}
}

func TestMasterWithoutFilesCreatesNothing(t *testing.T) {
	t.Parallel()
	r := clusterRig(t, sitetest.Start(t, "east"), hasty)
	create(t, r.d, "disk0", 1<<20)
	release(t, r.s, r.d, false)
	next := nodeRig(t, r.at, "n2", hasty)
	_, err := next.s.Acquire(t.Context(), &events.AcquireRequested{
		Directory: r.d.dir.ID, Role: events.Master, Epoch: 2, Pool: "vms", Path: "/prod",
	})
	demandCode(t, fault.NotReady, err)
	if got := next.report(r.d.dir.ID).Condition; got != events.CopyAbsent {
		t.Errorf("it is reported %q", got)
	}
	if _, err := store.Open(vfs.OS(), next.s.deps.Node.ReplicaDir(r.d.dir.ID)); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("something was created: %v", err)
	}
}

// Before its first checkpoint a copy looks empty. It opens only if the journal can restore all of it.
func TestOwnerKilledBeforeItsFirstCheckpoint(t *testing.T) {
	t.Parallel()
	for _, journal := range []string{"whole", "trimmed", "missing", "empty"} {
		t.Run(journal, func(t *testing.T) {
			ctx, r := t.Context(), &jobRig{t: t, at: sitetest.Start(t, "east")}
			r.decide(&events.ClusterConfigured{Directory: asMaster().Directory, Pool: "vms", Masters: 3})
			r.s, r.stop = with(t, r.at, func(d *Deps) {
				d.Settings = DefaultSettings()
				d.Settings.CheckpointAge = 10 * time.Minute
			})
			r.d = acquire(t, r.s)
			folder, killed, log, data := r.d.dir.Folder(), t.TempDir(), r.d.opened.Journal, pattern(1, 4096)
			wantNil(t, os.CopyFS(killed, os.DirFS(folder)))
			create(t, r.d, "disk0", 1<<20)
			write(t, open(t, r.s, "vms/prod/disk0"), data, 0, true)
			r.stop()
			wantNil(t, os.RemoveAll(folder), os.CopyFS(folder, os.DirFS(killed)))
			switch journal {
			case "trimmed":
				wantNil(t, log.Trim(ctx, 2))
			case "missing":
				wantNil(t, r.at.Bus.RemoveLog(ctx, log.Name()))
			case "empty":
				wantNil(t, r.at.Bus.RemoveLog(ctx, log.Name()), second(r.at.Bus.OpenLog(ctx, r.d.dir.Stream(r.s.deps.JournalBytesMax))))
			}

			r.s, r.stop = start(t, r.at)
			if journal != "whole" {
				demandCode(t, fault.NotReady, second(r.s.Acquire(ctx, asMaster())))
				r.reported(events.CopyAbsent)
				return
			}
			r.d = acquire(t, r.s)
			if !bytes.Equal(r.content("disk0")[:4096], data) {
				t.Error("the owner lacks what was acknowledged")
			}
		})
	}
}

func TestFaultyOwnerIsReportedAndReleases(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, trouble := range map[string]func(op vfstest.Op, repaired <-chan struct{}) error{
		"syncs fail": func(op vfstest.Op, _ <-chan struct{}) error {
			if op.Kind == vfstest.OpSync {
				return syscall.EIO
			}
			return nil
		},
		"it hangs": func(_ vfstest.Op, repaired <-chan struct{}) error {
			<-repaired
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			at := sitetest.Start(t, "east")
			next := nodeRig(t, at, "n2", unhurried)
			release(t, next.s, acquire(t, next.s), false)
			r := nodeRig(t, at, "n1", hasty)
			r.d = acquire(t, r.s)
			create(t, r.d, "disk0", 1<<20)
			r.decide(&events.ClusterConfigured{Directory: r.d.dir.ID, Pool: "vms", Masters: 3})
			r.reported(events.CopySound)
			dev, data, repaired := open(t, r.s, "vms/prod/disk0"), pattern(1, 4096), make(chan struct{})
			defer close(repaired)
			wantNil(t, r.d.opened.Applier.Drain(t.Context()), second(r.d.opened.Applier.Commit(t.Context()))) // the disk is at rest
			r.failBy(func(op vfstest.Op) error { return trouble(op, repaired) })
			write(t, dev, data, 0, false)
			r.reported(events.CopyFaulty)

			release(t, r.s, r.d, false)
			<-dev.Ended()
			next.d = acquire(t, next.s)
			if got := next.report(r.d.dir.ID).Condition; got != events.CopySound {
				t.Errorf("the next owner is reported %q", got)
			}
			if !bytes.Equal(next.content("disk0")[:4096], data) {
				t.Error("the next owner lacks what was acknowledged")
			}
			for range 10 { // either of two subscribers may answer
				if s := must(t, at, r.d, api.DirectoryStatus, api.Nothing{}); s.Node != "n2" {
					t.Fatalf("%s answers for the directory", s.Node)
				}
			}
		})
	}
}

// fullDisk is a disk that has no room for data once it is told so.
type fullDisk struct {
	guardedSpace
	full atomic.Bool
}

func (f *fullDisk) Check(u diskspace.Use) error {
	if f.full.Load() && (u == diskspace.Data || u == diskspace.DataAfterRefusal) {
		return &diskspace.FullError{Where: "the disk", Problem: "is full"}
	}
	return nil
}

func TestFullOwnerIsFaultyAndMayStillMakeRoom(t *testing.T) {
	t.Parallel()
	at, disk := sitetest.Start(t, "east"), &fullDisk{}
	withSpace(t, at, disk, nil)
	r := clusterRig(t, at, hasty)
	create(t, r.d, "disk0", 1<<20)
	disk.full.Store(true)
	r.reported(events.CopyFaulty)
	r.quorum(events.OutcomeNoQuorum)
	r.do(api.ImageRemove, api.ImageRequest{Image: "disk0"})
	disk.full.Store(false)
	r.reported(events.CopySound)
}

func TestDiskMustStayFullToBeFaulty(t *testing.T) {
	t.Parallel()
	var p fullStreak
	for look, full := range []error{bus.ErrFull, bus.ErrFull, nil, bus.ErrFull, bus.ErrFull, bus.ErrFull} {
		if err := p.check(full); (err != nil) != (look == 5) {
			t.Errorf("look %d: %v", look, err)
		}
	}
}

func TestDeadCopyMakesNoWriterWait(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := with(t, at, func(d *Deps) {
		d.JournalBytesMax, d.Lag, d.Timeouts.LagGrace = 32<<20, LagLimits{Bytes: -1, Age: -1}, time.Millisecond
	})
	r := &jobRig{t: t, at: at, s: s, d: acquire(t, s)}
	r.decide(&events.ClusterConfigured{Directory: r.d.dir.ID, Pool: "vms", Masters: 3})
	r.reported(events.CopySound)
	create(t, r.d, "disk0", 32<<20)
	register(t, s, r.d, "east.n2", r.d.opened.Applier.Marks().Logged)
	r.write("disk0", 0, pattern(1, 17<<20))
	sitetest.Eventually(t, "the copy is not waited for", func() bool { return stateOf(s, r.d, "east.n2") == events.ClientDisconnected })
	if replicas := r.d.localStatus().Replicas; len(replicas) > 0 {
		t.Errorf("it counts as a replica: %+v", replicas)
	}
}

func TestEarlyClientWaitsForTheNextOwner(t *testing.T) {
	t.Parallel()
	r := clusterRig(t, sitetest.Start(t, "east"), hasty)
	create(t, r.d, "disk0", 1<<20)
	release(t, r.s, r.d, false)
	<-r.s.overrides.loaded
	r.decide(&events.DirectoryMapped{Directory: r.d.dir.ID, Pool: "vms", Node: "n1", Role: events.Master, Epoch: 2})
	sitetest.Eventually(t, "it is expected", func() bool { return r.s.expects("vms") })
	var early sync.WaitGroup
	defer early.Wait()
	early.Go(func() {
		if dev, err := r.s.Exports().Open(t.Context(), "vms/prod/disk0"); err != nil || dev.Info().ReadOnly {
			t.Errorf("the client is refused: %v", err)
		}
	})
	demandCode(t, fault.NotFound, second(r.s.Exports().Open(t.Context(), "other/prod/disk0")))
	acquire(t, r.s)
}

func TestTakeOverGoesOnWithoutLocalImages(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	next := nodeRig(t, at, "n2", hasty)
	release(t, next.s, acquire(t, next.s), false)
	r := clusterRig(t, at, hasty)
	create(t, r.d, "disk0", 8<<20)
	create(t, r.d, "root", 1<<20)
	wantNil(t, setFeature(t, r.d, events.FeatureLocal, true))
	demand := fillDisk(t, r.s)
	release(t, r.s, r.d, false)
	log, err := at.Bus.ExistingLog(t.Context(), r.d.dir.Local().Stream)
	wantNil(t, err, log.Trim(t.Context(), 3))

	next.d = acquire(t, next.s)
	next.write("root", 0, pattern(1, 4096))
	demandCode(t, fault.NotReady, second(next.s.Exports().Open(t.Context(), localExport)))
	if s := next.d.localStatus(); !strings.Contains(s.Error.String(), "local images are not served") {
		t.Errorf("status: %s: %s", s.State, s.Error)
	}
	release(t, next.s, next.d, false)
	acquire(t, r.s)
	demand(r.s)
}

func TestReplicatedLog(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sites := sitetest.StartCluster(t, "east", 3)
	t.Run("the life outlasts its silence", func(t *testing.T) { outlastSilence(t, *sites[0]) })
	t.Run("a take-over has what its predecessor still writes", func(t *testing.T) { takeOverFromWriter(t, sites[1], sites[2]) })
}

func takeOverFromWriter(t *testing.T, old, next *sitetest.Site) {
	const blocks = 64
	a, b := nodeRig(t, old, "n2", unhurried), nodeRig(t, next, "n3", unhurried)
	request := &events.AcquireRequested{
		Directory: "00112233aabbccee", Role: events.Master, Epoch: 1, Pool: "vms", Path: "/busy",
	}
	wantNil(t, second(a.s.Acquire(t.Context(), request)))
	create(t, a.s.directories.Get(request.Directory), "disk0", blocks*512)
	dev, data, acknowledged := open(t, a.s, "vms/busy/disk0"), pattern(1, blocks*512), make(chan int, 1)
	go func() {
		n := 0
		for n < len(data) && <-later(t, dev, data[n:n+512], uint64(n), false) == nil {
			n += 512
		}
		acknowledged <- n
	}()
	sitetest.Eventually(t, "it is taken over", func() bool { return second(b.s.Acquire(t.Context(), request)) == nil })
	if n := <-acknowledged; n > 0 && !bytes.Equal(read(t, open(t, b.s, "vms/busy/disk0"), 0, n), data[:n]) {
		t.Errorf("it lacks some of the %d bytes that were acknowledged", n)
	}
	if <-later(t, dev, data[:512], 0, false) == nil {
		t.Error("there are two writers")
	}
}

// outlastSilence cuts an owner off from a replicated log, which to it is the same as two dead servers.
func outlastSilence(t *testing.T, at sitetest.Site) {
	link := sitetest.NewLink(t, at.Node.URL)
	var err error
	at.Bus, err = bus.Connect(bus.Config{
		Name: "owner", URL: link.URL, Syncer: at.Server, Log: at.Log, Replicas: 3, Options: []nats.Option{nats.IgnoreDiscoveredServers()},
	})
	wantNil(t, err)
	t.Cleanup(at.Bus.Close)
	r := nodeRig(t, &at, "n1", func(to *Timeouts) {
		unhurried(to)
		to.Quorum = 4 * time.Second // longer than a busy machine's servers take to answer
	})
	r.d = acquire(t, r.s)
	create(t, r.d, "disk0", 1<<20)
	od, dev, acknowledged, undecided := r.d.opened, open(t, r.s, "vms/prod/disk0"), pattern(1, 4096), pattern(2, 4096)
	write(t, dev, acknowledged, 0, true)

	link.Cut()
	first, created := later(t, dev, undecided, 4096, true), make(chan error, 1)
	go func() {
		created <- od.images.Create(context.Background(), api.ImageCreateRequest{Image: "other", Size: 4096})
	}()
	demandNoQuorum(t, "may still take effect", <-first)
	demandNoQuorum(t, "NATS servers", <-later(t, dev, pattern(3, 4096), 0, false), <-created)
	if s, err := r.d.status(t.Context()); err != nil || s.State != "no_quorum" {
		t.Errorf("status: %s, %v", s.State, err)
	}
	other, overlapping := open(t, r.s, "vms/prod/disk0"), make(chan error, 1)
	if !bytes.Equal(read(t, dev, 0, 4096), acknowledged) || !bytes.Equal(read(t, other, 0, 4096), acknowledged) {
		t.Error("what was acknowledged is not read")
	}
	go func() { overlapping <- second(other.Extents(t.Context(), 0, 8192)) }()
	demandNoQuorum(t, "an earlier write to this range", other.ReadAt(t.Context(), make([]byte, 2), 4095), <-overlapping)

	link.Heal()
	sitetest.Eventually(t, "the log answers", func() bool { return !od.writer.Blocked() })
	write(t, dev, acknowledged, 8192, true)
	if !bytes.Equal(read(t, dev, 0, 3*4096), bytes.Join([][]byte{acknowledged, undecided, acknowledged}, nil)) || od.ended() {
		t.Error("the same life does not go on behind the undecided write")
	}

	link.Cut()
	last := later(t, dev, undecided, 0, true)
	wantNil(t, r.s.stop(r.d)) // all that was acknowledged is safe
	if <-last == nil {
		t.Error("a close without a quorum acknowledges a write")
	}
	link.Heal()
}
