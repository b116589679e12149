package journal

// "Scenario" numbers are those of the catalogue of libvirt's and qemu's block jobs. It has no 7, 17, 23, 36, 39,
// 43, 45, 54, 58, 60, 67, 72 and 78. These do not apply here:
//
//	12, 13      a job's id is a position, and cannot be chosen
//	14          a bandwidth has no sign (but see TestCommitsThatAreRefused)
//	19, 63      of mirroring: the replayer's
//	26          the command's: a verb is answered at once, and waiting is a request of its own
//	32          an active commit copies nothing before it is ready, so it always converges
//	33          there is no freezing of a guest
//	37, 41      nothing is written to the parent while it is ready, so nothing can fail there
//	50, 51      there is no state pending: a job finalizes by itself
//	52          there is no header to rewrite: the decision is one entry
//	59          no policy passes over an error
//	61, 62      there is no target to choose, and the parent takes the clone's size
//	64          no format is probed
//	70, 71      there is no record beside the journal, and no hypervisor with a list of its own
//	73, 74, 75  there are no groups of jobs; a restore is one job for all images
//	79          permissions are the bus's: see internal/auth/grants

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// Scenarios 1, 3, 6, 8, 9, 10, 14: each has words of its own, and nothing is logged.
func TestCommitsThatAreRefused(t *testing.T) {
	r := newJobRig(t)
	r.chain()
	r.family()
	create(t, r.d, "single", piece)
	before := r.now()
	for _, c := range []struct {
		request api.CommitRequest
		code    fault.Code
		text    string
	}{
		{api.CommitRequest{Image: "clone"}, fault.Usage, "requires --active"},
		{api.CommitRequest{Image: "disk0"}, fault.Usage, "requires --active"},
		{api.CommitRequest{Image: "disk0", Active: true}, fault.Usage, "is no clone"},
		{api.CommitRequest{Image: "disk0", Top: "top", Active: true}, fault.Usage, "is not active"},
		{api.CommitRequest{Image: "disk0", Top: "top", Base: "mid", Shallow: true}, fault.Usage, "exclude each other"},
		{api.CommitRequest{Image: "disk0", Top: "mid", Base: "top"}, fault.Usage, "not in the chain"},
		{api.CommitRequest{Image: "disk0", Top: "mid", Base: "mid"}, fault.Usage, "into itself"},
		{api.CommitRequest{Image: "disk0", Top: "none"}, fault.NotFound, "top: "},
		{api.CommitRequest{Image: "disk0", Top: "top", Base: "none"}, fault.NotFound, "base: "},
		{api.CommitRequest{Image: "clone", Active: true, Base: "disk0"}, fault.NotFound, "base: "},
		{api.CommitRequest{Image: "none", Top: "top"}, fault.NotFound, "no image"},
		{api.CommitRequest{Image: "single", Active: true}, fault.Usage, "no backing layer"},
		{api.CommitRequest{Image: "disk0", Top: "base"}, fault.Usage, "no backing layer"},
		{api.CommitRequest{Image: "disk0", Top: "top"}, fault.Busy, "base, mid would go: say --delete"},
		{api.CommitRequest{Image: "clone", Active: true, OnError: "ignore"}, fault.Usage, "no error policy"},
	} {
		r.refused(c.code, c.text, api.ImageCommit, c.request)
	}
	r.refused(fault.Usage, "", api.ImageCommit, map[string]any{"image": "clone", "active": true, "bandwidth": -1})
	r.refused(fault.NotFound, "has no job", api.JobInfo, api.JobRequest{Image: "clone"})
	r.refused(fault.Usage, "unknown job verb", api.JobControl, api.JobVerbRequest{Verb: "dismiss"})
	if jobs := r.jobs(); len(jobs) != 0 || r.now() != before {
		t.Errorf("something was started: %+v", jobs)
	}
}

// Scenarios 4, 5, 49, 55, 76, 77. What marks hold is kept, like the checkpoints of 55.
func TestIntermediateCommitEndsByItself(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		request api.CommitRequest
		base    string
		gone    []string
	}{
		"to the bottom": {api.CommitRequest{Top: "top"}, "base", []string{"disk0@base", "disk0@mid"}},
		"shallow":       {api.CommitRequest{Top: "top", Shallow: true}, "mid", []string{"disk0@mid"}},
		"to a base":     {api.CommitRequest{Top: "mid", Base: "base"}, "base", []string{"disk0@base"}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newJobRig(t)
			r.chain()
			want, layers := r.all().without(c.gone...), len(r.d.opened.Store.Layers())
			c.request.Image, c.request.Delete = "disk0", true
			job := r.ends(r.begin(api.ImageCommit, c.request), events.JobCompleted)
			if job.Type != events.JobCommit || job.Name != "vms/prod/disk0" || job.Base != c.base || job.Top != c.request.Top ||
				job.Cur != job.End || job.End == 0 || job.ReadyAt != nil || job.OnError != events.OnErrorReport || job.Ended < job.Created {
				t.Errorf("%+v", job)
			}
			if left := len(r.d.opened.Store.Layers()); left != layers-len(c.gone) {
				t.Errorf("%d of %d layers are left", left, layers)
			}
			r.restart()
			r.shows(want)
			if jobs := r.jobs(); !slices.Equal(jobs, []api.Job{job}) {
				t.Errorf("listed: %+v", jobs)
			}
			r.told(events.JobBegan, events.JobEnded)
		})
	}
}

// Scenario 55.
func TestMarkOutlastsACommitOfItsLayers(t *testing.T) {
	r := newJobRig(t)
	r.chain()
	r.do(api.MarkSet, api.MarkRequest{Name: "m"})
	want := r.all().without("disk0@base", "disk0@mid")
	r.write("disk0", 0, pattern(9, 4*piece))
	r.snap("disk0", "later")
	r.ends(r.begin(api.ImageCommit, api.CommitRequest{Image: "disk0", Top: "later", Delete: true}), events.JobCompleted)
	r.do(api.SnapRemove, snapRequest("disk0", "later"))
	r.restore(api.PointInTime{Mark: "m"})
	r.shows(want.without("disk0@top"))
}

// Scenario 53. qemu does not look, and corrupts the other child.
func TestLayerInUseRefusesItsCommit(t *testing.T) {
	r := newJobRig(t)
	r.chain()
	request := api.CommitRequest{Image: "disk0", Top: "top", Delete: true}
	guest := r.guest("disk0@mid")
	r.refused(fault.Busy, `"mid" would go: it is open`, api.ImageCommit, request)
	r.leaves(guest)
	r.clone("disk0", "mid", "other")
	r.refused(fault.Busy, `"other" also depends on`, api.ImageCommit, request)
	r.do(api.ImageRemove, api.ImageRequest{Image: "other"})
	r.refused(fault.Busy, "is protected", api.ImageCommit, request)
	r.do(api.SnapUnprotect, snapRequest("disk0", "mid"))

	want := r.all()
	request.Bandwidth = crawl
	job := r.begin(api.ImageCommit, request)
	r.guest("disk0@base") // one that comes later does not lose it either
	r.say(job, events.JobLimit)
	if job = r.ends(job, events.JobFailed); job.Code != fault.Busy {
		t.Errorf("%+v", job)
	}
	r.shows(want)
}

// Scenarios 11, 27, 28, 29. An image is not taken from under its job: that is cancelled first.
func TestJobRefusesWhatWouldChangeItsPlan(t *testing.T) {
	r := newJobRig(t)
	r.chain()
	create(t, r.d, "other", piece)
	request := api.CommitRequest{Image: "disk0", Top: "top", Delete: true, Bandwidth: crawl}
	job := r.runs(r.begin(api.ImageCommit, request))
	const refusal = "job commit of vms/prod/disk0 in state running cannot take "
	r.refused(fault.Busy, refusal+"commit", api.ImageCommit, request)
	r.refused(fault.Busy, refusal+"flatten", api.ImagePull, api.PullRequest{Image: "disk0"})
	r.refused(fault.Busy, refusal+"restore", api.PastRestore, api.RestoreRequest{})
	r.refused(fault.Busy, refusal+"resize", api.ImageResize, api.ImageResizeRequest{Image: "disk0", Size: 8 * piece})
	r.refused(fault.Busy, refusal+"snapshot", api.SnapCreate, snapRequest("disk0", "s"))
	r.refused(fault.Busy, refusal+"snapshot", api.SnapCreate, snapRequest("", "s"))
	r.refused(fault.Busy, refusal+"remove", api.ImageRemove, api.ImageRequest{Image: "disk0"})
	for _, request := range []api.Declaration{api.SnapRemove, api.SnapProtect, api.SnapRollback} {
		r.refused(fault.Busy, refusal, request, snapRequest("disk0", "mid"))
	}
	r.snap("other", "s")
	r.do(api.MetadataSet, api.MetadataRequest{Image: "disk0", Key: "k", Value: "v"})
	r.put("disk0", 0, 7)
	want := r.all().without("disk0@base", "disk0@mid")
	r.say(job, events.JobLimit)
	r.ends(job, events.JobCompleted)
	r.shows(want)
}

// Scenarios 21, 22: not a byte is copied ahead of the bandwidth, and a new one counts at once.
func TestBandwidthHoldsAJobUntilItIsLifted(t *testing.T) {
	eachCopyingJob(t, 4*piece, func(r *jobRig, p plannedJob) {
		job := r.runs(r.begin(p.request, p.body(api.Pacing{Bandwidth: crawl})))
		limit := verb(job, events.JobLimit)
		limit.Bandwidth = 2 * crawl
		r.do(api.JobControl, limit)
		r.say(job, events.JobPause)
		if job = r.say(job, events.JobResume); job.Cur != 0 || job.End == 0 || job.Ready || job.Bandwidth != 2*crawl || job.Ending != "" {
			r.t.Errorf("held: %+v", job)
		}
		r.say(job, events.JobPause)
		if job = r.say(job, events.JobLimit); job.State != events.JobIsPaused || job.Bandwidth != 0 {
			r.t.Errorf("a limit resumes nothing: %+v", job)
		}
		r.say(job, events.JobResume)
		if job = r.ends(job, events.JobCompleted); job.Cur != job.End || job.End < piece {
			r.t.Errorf("completed: %+v", job)
		}
		r.shows(p.after)
	})
}

// Scenarios 24, 25, 46, 48. Ours is better: the base is not polluted, every snapshot shows what it did.
func TestCancelLeavesEverythingAsItWas(t *testing.T) {
	eachCopyingJob(t, 4*piece, func(r *jobRig, p plannedJob) {
		before := r.all()
		job := r.runs(r.begin(p.request, p.body(api.Pacing{Bandwidth: crawl})))
		if job = r.say(job, events.JobCancel); job.State != events.JobIsAborting && job.State != events.JobIsConcluded {
			r.t.Errorf("%+v", job)
		}
		if job = r.ends(job, events.JobCancelled); job.Cur >= job.End {
			r.t.Errorf("%+v", job)
		}
		r.shows(before)
		if again := r.ends(r.begin(p.request, p.body(api.Pacing{})), events.JobCompleted); again.ID == job.ID {
			r.t.Errorf("the same id twice: %+v", again)
		}
		r.shows(p.after)
		r.told(events.JobBegan, events.JobEnded, events.JobBegan, events.JobEnded)
	})
}

// refusesByTable says each verb to a job that its state does not take.
func (r *jobRig) refusesByTable(job api.Job, state events.JobState) {
	r.t.Helper()
	for _, v := range events.JobVerbs() {
		if state.Takes(v) {
			continue
		}
		err := r.try(api.JobControl, verb(job, v))
		want := fmt.Sprintf("job %s of %s in state %s cannot take %s", job.Type, job.Name, state, v)
		if fault.CodeOf(err) != fault.Busy || err.Error() != want {
			r.t.Errorf("%v; want busy: %s", err, want)
		}
	}
	if job = r.info(job); job.State != state {
		r.t.Errorf("%+v; want it %s", job, state)
	}
}

// Scenario 20, and all other refusals of the table but those of the state created, which no job stays in.
func TestEachStateRefusesInOneShape(t *testing.T) {
	tier.Medium(t)
	r := newJobRig(t)
	r.family()
	job := r.runs(r.begin(api.ImagePull, api.PullRequest{Image: "clone", Bandwidth: crawl}))
	r.refusesByTable(job, events.JobIsRunning)
	r.refusesByTable(r.say(job, events.JobPause), events.JobIsPaused)
	r.refusesByTable(r.ends(r.say(job, events.JobCancel), events.JobCancelled), events.JobIsConcluded)

	job = r.ready(api.CommitRequest{Delete: true, Bandwidth: crawl})
	r.refusesByTable(job, events.JobIsReady)
	r.refusesByTable(r.say(job, events.JobPause), events.JobIsStandby)
	r.refusesByTable(r.say(job, events.JobLimit), events.JobIsStandby)
	r.refusesByTable(r.say(job, events.JobResume), events.JobIsReady)
	limit := verb(job, events.JobLimit)
	limit.Bandwidth = crawl
	r.do(api.JobControl, limit)
	r.say(job, events.JobPause)
	r.refusesByTable(r.say(job, events.JobPivot), events.JobIsFinalizing)
	r.ends(r.say(job, events.JobLimit), events.JobPivoted)

	r.do(api.MarkSet, api.MarkRequest{Name: "m"})
	r.failBy(func(op vfstest.Op) error { // neither the restore nor its undoing can begin
		if op.Kind == vfstest.OpMkdir && strings.Contains(op.Name, ".fork") {
			return errBroken
		}
		return nil
	})
	job = r.reaches(r.begin(api.PastRestore, api.RestoreRequest{At: api.PointInTime{Mark: "m"}, OnError: events.OnErrorStop}), events.JobIsPaused)
	r.refusesByTable(r.say(job, events.JobCancel), events.JobIsAborting)
	r.repair()
	r.ends(job, events.JobCancelled)
}
