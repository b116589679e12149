package replayer

import (
	"bytes"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
	"tidemark/services/replayer/internal/follow"
)

func TestJobsAndHistoryGoOnAfterATakeOver(t *testing.T) {
	t.Parallel()
	n1, rng := ownerWithImage(t, newParty(t, "east", eastID))
	early, late := n1.neighbour("early"), n1.neighbour("late")
	early.seat(events.Master)
	early.copyOf(n1)
	moment, then := must[api.NamedMoment](n1, api.MarkSet, api.MarkRequest{Name: "then"}), n1.read("vms/prod/disk0")
	n1.scribble(rng, "disk0", seatedImageSize, 5)
	must[[]api.Snapshot](n1, api.SnapCreate, api.SnapRequest{Image: "disk0", Snapshot: "origin"})
	must[api.Snapshot](n1, api.SnapProtect, api.SnapRequest{Image: "disk0", Snapshot: "origin"})
	must[api.Image](n1, api.ImageClone, api.ImageCloneRequest{Image: "disk0", Snapshot: "origin", NewName: "clone"})
	n1.scribble(rng, "clone", seatedImageSize, 10)
	job := must[api.Job](n1, api.ImageCommit, api.CommitRequest{Image: "clone", Active: true})
	sitetest.Eventually(t, "the job is ready", func() bool { return must[api.Job](n1, api.JobInfo, api.JobRequest{ID: job.ID}).Ready })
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
	if _, err := ask[api.Job](late, api.JobSay, api.JobVerbRequest{JobRequest: api.JobRequest{ID: job.ID}, Verb: events.JobPivot}); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the job has pivoted", func() bool {
		return must[api.Job](late, api.JobInfo, api.JobRequest{ID: job.ID}).Ending == events.JobPivoted
	})
	if !bytes.Equal(late.read("vms/prod/disk0"), merged) {
		t.Error("the parent is not what its clone was")
	}
	early.copyOf(late)

	const forkID = events.DirectoryID("00112233aabbccff")
	fork := &events.AcquireRequested{
		Assignment: events.Assignment{Directory: forkID, Role: events.Master, Epoch: 1}, Pool: "vms", Path: "/fork",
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
	sitetest.Long(t)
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
	n2.followOn(vfs.NewFaulty(vfs.OS(), func(op vfs.Op) error {
		if full.Load() && op.Kind == vfs.OpWrite && filepath.Ext(op.Name) == ".img" {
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
