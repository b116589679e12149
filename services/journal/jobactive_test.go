package journal

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// Scenarios 2, 31, 34, 35, 38, 44, 47. The clone's name is gone afterwards, so no old top can be started.
func TestActiveCommitIsReadyAndPivots(t *testing.T) {
	r := newJobRig(t)
	r.family()
	r.snap("clone", "own")
	before := r.all()
	job := r.ready(api.CommitRequest{})
	if job.Type != events.JobActiveCommit || job.Base != "parent" || !job.Ready || job.ReadyAt == nil || job.Cur != job.End || job.Kept != "" {
		t.Fatalf("%+v", job)
	}
	r.put("clone", 3, 12)
	r.restart()
	now := r.content("clone")
	if again := must(t, r.at, r.d, api.JobInfo, api.JobRequest{Image: "parent"}); !again.Ready || *again.ReadyAt != *job.ReadyAt {
		t.Errorf("after a write and a restart: %+v", again)
	}
	if !bytes.Equal(r.content("parent"), now) {
		t.Error("the parent does not show what was written to the clone")
	}
	r.ends(r.say(job, events.JobPivot), events.JobPivoted)
	r.snap("parent", "after")
	r.ends(r.begin(api.ImageCommit, api.CommitRequest{Image: "parent", Top: "after", Shallow: true, Delete: true}), events.JobCompleted)
	r.restart()
	r.shows(contents{"parent": now, "parent@origin": before["parent@origin"], "parent@after": now})
	r.told(events.JobBegan, events.JobReady, events.JobEnded, events.JobBegan, events.JobEnded)
}

// Scenarios 15, 16, 40, 42, 46, 48. Ours is better: what a cancel by force leaves is no rubbish, but the clone as
// it was when the job became ready.
func TestCancelWhenReadyLeavesACopy(t *testing.T) {
	t.Parallel()
	for ending, force := range map[events.JobEnding]bool{events.JobStopped: false, events.JobAbandoned: true} {
		t.Run(string(ending), func(t *testing.T) {
			r := newJobRig(t)
			r.family()
			r.do(api.ImageFeature, api.ImageFeatureRequest{Image: "parent", Feature: events.FeatureReadOnly, Enabled: true})
			r.do(api.ImageResize, api.ImageResizeRequest{Image: "clone", Size: 6 * piece})
			r.put("clone", 5, 12)
			want := r.all()
			job := r.ready(api.CommitRequest{Delete: true})
			want["parent"] = want["clone"]
			if r.put("clone", 0, 13); !force {
				want["parent"] = r.content("clone")
			}
			r.say(job, events.JobPause)
			cancel := verb(job, events.JobCancel)
			cancel.Force = force
			r.do(api.JobControl, cancel)
			r.put("clone", 2, 14)
			if job = r.ends(job, ending); job.Ready || job.ReadyAt == nil || !infoOf(t, r.at, r.d, "parent").ReadOnly {
				t.Errorf("%+v", job)
			}
			want["clone"] = r.content("clone")
			r.restart()
			r.shows(want)
			r.ends(r.say(r.ready(api.CommitRequest{}), events.JobPivot), events.JobPivoted)
			r.shows(contents{"parent": want["clone"], "parent@origin": want["parent@origin"]})
		})
	}
}

// Scenario 18, with the nearest there is to an image of no length.
func TestCommitOfNothingStillWaitsForItsDecision(t *testing.T) {
	r := newJobRig(t)
	create(t, r.d, "parent", api.SectorBytes)
	r.snap("parent", "origin")
	r.clone("parent", "origin", "clone")
	job := r.ready(api.CommitRequest{Delete: true})
	r.restart()
	r.ends(r.say(r.reaches(job, events.JobIsReady), events.JobPivot), events.JobPivoted)
	r.shows(contents{"parent": make([]byte, api.SectorBytes)})
}

// Scenario 53. Ours is better: another child of the base need not refuse an active commit, for it stays what it is,
// and so does its snapshot in spite of --delete.
func TestOtherClonesOutlastAPivot(t *testing.T) {
	r := newJobRig(t)
	r.family()
	r.clone("parent", "origin", "sibling")
	want := r.all()
	job := r.ready(api.CommitRequest{Delete: true})
	r.refused(fault.Busy, "in state ready cannot take active-commit", api.ImageCommit, api.CommitRequest{Image: "sibling", Active: true})
	r.refused(fault.Busy, "in state ready cannot take resize", api.ImageResize, api.ImageResizeRequest{Image: "parent", Size: 8 * piece})
	r.ends(r.say(job, events.JobPivot), events.JobPivoted)
	want["parent"] = want["clone"]
	r.shows(want.without("clone"))
	if got := infoOf(t, r.at, r.d, "sibling").Parent; got != "parent@origin" {
		t.Errorf("the other clone stands on %q", got)
	}
}

func TestWhatTheParentGotMeanwhileIsAgreedToAndKept(t *testing.T) {
	r := newJobRig(t)
	r.family()
	r.put("parent", 3, 12) // it may not be applied yet
	r.refused(fault.Busy, "KiB written", api.ImageCommit, api.CommitRequest{Image: "clone", Active: true})
	want := r.all()
	job := r.ends(r.say(r.ready(api.CommitRequest{Agreed: true}), events.JobPivot), events.JobPivoted)
	r.shows(contents{"parent": want["clone"], "parent@origin": want["parent@origin"], "parent@" + job.Kept: want["parent"]})
}

func TestSnapshotNameOfBothRefusesTheCommit(t *testing.T) {
	r := newJobRig(t)
	r.family()
	r.snap("", "nightly")
	r.refused(fault.Busy, `have a snapshot "nightly"`, api.ImageCommit, api.CommitRequest{Image: "clone", Active: true})
	r.put("parent", 0, 12) // nothing is left of the job that keeps writers away
}

func TestParentHasNoWriterBesideItsJob(t *testing.T) {
	r := newJobRig(t)
	r.family()
	guest := r.guest("parent")
	r.refused(fault.Busy, "open for writing in 1 NBD sessions", api.ImageCommit, api.CommitRequest{Image: "clone", Active: true})
	r.leaves(guest)
	job := r.ready(api.CommitRequest{})
	if guest = r.guest("parent"); !guest.ReadOnly() {
		t.Error("the parent can be opened for writing")
	}
	const refusal = "in state ready cannot take"
	r.refused(fault.Busy, refusal, api.ImageFill, api.ImageFillRequest{Image: "parent", Length: 4, Pattern: []byte("ab")})
	r.refused(fault.Busy, refusal, api.SnapRollback, snapRequest("parent", "origin"))
	r.refusesImport("parent")
	r.ends(r.say(job, events.JobCancel), events.JobStopped)
	r.put("parent", 0, 12)
}

// refusesImport demands that an import writes nothing to an image.
func (r *jobRig) refusesImport(image string) {
	r.t.Helper()
	reply, err := call(r.t, r.at, r.d, api.JournalImport, api.JournalImportRequest{Entries: []api.ImportEntry{
		importOf(api.ImportEntry{Image: image}, events.Written{Image: 1, Data: []byte("abc")}),
	}})
	if reply.Executed != 0 || err == nil && reply.Refused == nil {
		r.t.Errorf("an import: %+v, %v", reply, err)
	}
}

func TestGuestWritesThroughReadyAndPivot(t *testing.T) {
	r := newJobRig(t)
	r.family()
	model, guest := r.content("clone"), r.guest("clone")
	var writes atomic.Uint64
	writing, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		var err error
		for got := make([]byte, len(model)); err == nil && writing.Err() == nil; {
			n := writes.Add(1)
			data, offset := pattern(n, 5000), n*7919%uint64(len(model)-5000)
			copy(model[offset:], data)
			err = errors.Join(guest.WriteAt(t.Context(), data, offset, n%8 == 0), guest.ReadAt(t.Context(), got, 0))
			if err == nil && !bytes.Equal(got, model) {
				err = fmt.Errorf("after write %d it reads something else", n)
			}
		}
		ended <- err
	}()
	goesOn := func() {
		from := writes.Load()
		sitetest.Eventually(t, "the guest writes", func() bool { return writes.Load() > from+10 || len(ended) > 0 })
	}
	goesOn()
	job := r.ready(api.CommitRequest{Delete: true})
	goesOn()
	r.ends(r.say(job, events.JobPivot), events.JobPivoted)
	goesOn()
	stop()
	wantNil(t, <-ended)
	r.refused(fault.Busy, "open in 1 NBD sessions", api.ImageRemove, api.ImageRequest{Image: "parent"})
	r.leaves(guest)
	r.restart()
	r.shows(contents{"parent": model})
}

func TestRollbackIsRefusedWhileAGuestMayWrite(t *testing.T) {
	r := newJobRig(t)
	r.chain()
	guest := r.guest("disk0")
	r.refused(fault.Busy, "open in 1 NBD sessions", api.SnapRollback, snapRequest("disk0", "mid"))
	r.leaves(guest)
	r.guest("disk0@mid")
	r.do(api.SnapRollback, snapRequest("disk0", "mid"))
}
