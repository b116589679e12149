package journal

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// copies reports whether an operation on a file is one with which a job copies. A restore's own files are those of
// its fork: what it logs is applied like any write.
func (p plannedJob) copies(op vfstest.Op, kind vfstest.OpKind) bool {
	return op.Kind == kind && strings.Contains(op.Name, "/layers/") && (p.request != api.PastRestore || strings.Contains(op.Name, ".fork"))
}

// Scenarios 16, 21, 56, 57. Ours is better: a job that failed has polluted no base.
func TestErrorPolicies(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const always = -1
	for name, c := range map[string]struct {
		kind vfstest.OpKind
		err  error
	}{"read": {vfstest.OpRead, syscall.EIO}, "write": {vfstest.OpWrite, syscall.EIO}, "space": {vfstest.OpWrite, syscall.ENOSPC}} {
		meet := func(r *jobRig, p plannedJob, policy events.ErrorPolicy, times int) api.Job {
			r.failBy(func(op vfstest.Op) error {
				if !p.copies(op, c.kind) || times == 0 {
					return nil
				}
				times--
				return c.err
			})
			return r.begin(p.request, p.body(api.Pacing{OnError: policy}))
		}
		says := func(r *jobRig, job api.Job) {
			r.t.Helper()
			if !strings.Contains(job.Error.String(), c.err.Error()) || (job.Code == fault.NoSpace) != (name == "space") || job.Cur >= job.End {
				r.t.Errorf("%+v", job)
			}
		}
		t.Run(name+" is reported, then stops", func(t *testing.T) {
			eachCopyingJob(t, 4*piece, func(r *jobRig, p plannedJob) {
				before := r.all()
				says(r, r.ends(meet(r, p, "", always), events.JobFailed))
				r.repair()
				r.shows(before)
				job := r.reaches(meet(r, p, events.OnErrorStop, always), events.JobIsPaused)
				says(r, r.say(job, events.JobLimit))
				says(r, r.reaches(r.say(job, events.JobResume), events.JobIsPaused))
				r.repair()
				if job = r.ends(r.say(job, events.JobResume), events.JobCompleted); job.Error != "" || job.Code != "" {
					r.t.Errorf("%+v", job)
				}
				r.shows(p.after)
				r.told(events.JobBegan, events.JobEnded, events.JobBegan, events.JobHitError, events.JobHitError, events.JobEnded)
			})
		})
		t.Run(name+" is retried", func(t *testing.T) {
			eachCopyingJob(t, 4*piece, func(r *jobRig, p plannedJob) {
				r.ends(meet(r, p, events.OnErrorRetry, 1), events.JobCompleted)
				r.shows(p.after)
			})
		})
	}
}

// A disk that has only its reserve left stops a job, and takes the entries that end it.
func TestJobEndsOnAFullDisk(t *testing.T) {
	t.Parallel()
	for what, prepare := range copyingJobs(4 * piece) {
		t.Run(string(what), func(t *testing.T) {
			t.Parallel()
			r, disk := &jobRig{t: t, at: sitetest.Start(t, "east")}, &disk{}
			disk.free.Store(900)
			withSpace(t, r.at, disk.space(), nil)
			r.repair()
			r.start()
			r.d.opened.writer.SetFullTimeout(0)
			p := prepare(r)
			before := r.all()
			job := r.begin(p.request, p.body(api.Pacing{Bandwidth: crawl, OnError: events.OnErrorStop}))
			disk.free.Store(30)
			sitetest.Eventually(t, "it is looked at", func() bool { return r.d.localStatus().State == "full" })
			if job = r.reaches(r.say(job, events.JobLimit), events.JobIsPaused); job.Code != fault.NoSpace {
				t.Errorf("%+v", job)
			}
			r.ends(r.say(job, events.JobCancel), events.JobCancelled)
			r.shows(before)
		})
	}
}

// drive takes the only job of a directory from where it stands to its end, and starts it if there is none.
func (r *jobRig) drive(p plannedJob) (job api.Job, err error) {
	jobs, err := call(r.t, r.at, r.d, api.JobList, api.ImageRequest{})
	if len(jobs) > 0 {
		job = jobs[0]
	} else if err == nil {
		job, err = call(r.t, r.at, r.d, api.Retyped[any, api.Job](p.request), p.body(api.Pacing{}))
	}
	for err == nil && job.State != events.JobIsConcluded {
		if job, err = r.wait(job); err == nil && job.Ready {
			job, err = call(r.t, r.at, r.d, api.JobControl, verb(job, events.JobPivot))
		}
	}
	return job, err
}

// Scenarios 30, 65, 66, 68, 69: whichever message of a job is the last of an opening, the next opening ends the job,
// and each lifecycle event is published once.
func TestJobOutlastsACloseAfterAnyMessage(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	jobs := copyingJobs(4 * piece)
	jobs[events.JobActiveCommit] = func(r *jobRig) plannedJob {
		r.family()
		body := func(api.Pacing) any { return api.CommitRequest{Image: "clone", Active: true, Delete: true} }
		return plannedJob{api.ImageCommit, body, contents{"parent": r.content("clone")}}
	}
	for what, prepare := range jobs {
		ending, turns := events.JobCompleted, []events.Lifecycle{events.JobBegan, events.JobEnded}
		if what == events.JobActiveCommit {
			ending, turns = events.JobPivoted, []events.Lifecycle{events.JobBegan, events.JobReady, events.JobEnded}
		}
		t.Run(string(what), func(t *testing.T) {
			t.Parallel()
			for n, cut := int64(1), true; cut && !t.Failed(); n++ {
				t.Run(fmt.Sprint("message ", n), func(t *testing.T) {
					r := startJobRig(t)
					p := prepare(r)
					r.cut.refused = r.d.dir.Cancel
					r.cut.arm(n + 1)
					_, _ = r.drive(p) // as far as it gets
					cut = r.cut.seen.Load() > n
					r.restart()
					if job, err := r.drive(p); err != nil || job.Ending != ending || len(r.jobs()) != 1 {
						t.Fatalf("%+v, %v", r.jobs(), err)
					}
					r.shows(p.after)
					r.told(turns...)
				})
			}
		})
	}
}

// Scenario 30. Copied data is not copied again, except by a restore, which starts over.
func TestJobGoesOnWhereItsWorkWasInterrupted(t *testing.T) {
	tier.Medium(t)
	eachCopyingJob(t, 2*store.StepBytes+2*piece, func(r *jobRig, p plannedJob) {
		dir, openCtx := r.d.dir, r.d.opened.operations.Context()
		r.failBy(func(op vfstest.Op) error {
			if p.copies(op, vfstest.OpRead) {
				dir.Cancel()
				<-openCtx.Done()
			}
			return nil
		})
		ended := r.d.opened.Ended()
		job := r.begin(p.request, p.body(api.Pacing{Bandwidth: crawl}))
		if p.request != api.PastRestore { // which reads before it waits
			_ = r.try(api.JobControl, verb(job, events.JobLimit)) // the directory may close before it answers
		}
		<-ended
		r.stop()
		if p.request != api.PastRestore {
			r.leftToCopy()
		}
		r.restart()
		_ = r.try(api.JobControl, verb(job, events.JobLimit)) // it may be over
		r.ends(job, events.JobCompleted)
		r.shows(p.after)
		r.told(events.JobBegan, events.JobEnded)
	})
}

// leftToCopy demands that the closed copy has copied some of what its job has to, and not all.
func (r *jobRig) leftToCopy() {
	r.t.Helper()
	closed, err := store.Open(vfs.OS(), r.d.dir.Folder())
	wantNil(r.t, err)
	job, _ := closed.Jobs().Find(store.Job.Open)
	left := closed.Compactor().ToPull(job.Intent.Image)
	if job.Intent.Type == events.JobCommit {
		plan, err := closed.Compactor().PlanCommit(job.Intent.Image, job.Intent.Top, job.Intent.Base, false)
		wantNil(r.t, err)
		left = plan.Bytes
	}
	if left == 0 || left >= job.Intent.Bytes {
		r.t.Errorf("%d of %d bytes are left", left, job.Intent.Bytes)
	}
	wantNil(r.t, closed.Close())
}

// promote takes the directory back after a demotion.
func (r *jobRig) promote() {
	r.t.Helper()
	request := asMaster()
	request.Promote = events.TagPromoted
	wantNil(r.t, second(r.s.Acquire(r.t.Context(), request)))
	r.d = r.s.directories.Get(request.Directory)
}

func TestDemotionLeavesAJobToTheNextPrimary(t *testing.T) {
	eachCopyingJob(t, 4*piece, func(r *jobRig, p plannedJob) {
		job := r.runs(r.begin(p.request, p.body(api.Pacing{Bandwidth: crawl})))
		release(r.t, r.s, r.d, true)
		r.promote()
		if job = r.runs(job); job.Bandwidth != crawl {
			r.t.Errorf("%+v", job)
		}
		r.ends(r.say(job, events.JobLimit), events.JobCompleted)
		r.shows(p.after)
		r.told(events.JobBegan, events.JobEnded)
	})
}

func TestReadyCommitOutlastsADemotion(t *testing.T) {
	r := newJobRig(t)
	r.family()
	job := r.ready(api.CommitRequest{Delete: true})
	r.put("clone", 0, 12)
	want := contents{"parent": r.content("clone")}
	release(t, r.s, r.d, true)
	r.promote()
	r.ends(r.say(job, events.JobPivot), events.JobPivoted)
	r.shows(want)
	r.told(events.JobBegan, events.JobReady, events.JobEnded)
}

// No other site tells of an entry that this one has logged.
func TestDemotionTellsOfWhatItFinishes(t *testing.T) {
	r := newJobRig(t)
	r.family()
	created := events.JobCreated{Type: events.JobFlatten, Image: infoOf(t, r.at, r.d, "clone").ID}
	wantNil(t, second(r.d.opened.writer.LogSafe(events.Entry{Event: events.OperationStarted{Intent: created}})))
	release(t, r.s, r.d, true)
	r.told(events.JobBegan)
}

// jobRigOnDisk returns a rig in which nothing waits for space, and a function that leaves space on its disk only for
// writers.
func jobRigOnDisk(t *testing.T) (r *jobRig, crowd func()) {
	t.Helper()
	t.Parallel()
	r, disk := &jobRig{t: t, at: sitetest.Start(t, "east")}, &disk{}
	disk.free.Store(900)
	withSpace(t, r.at, disk.space(), nil)
	r.repair()
	r.start()
	r.d.opened.writer.SetFullTimeout(0)
	return r, func() {
		disk.free.Store(68)
		sitetest.Eventually(t, "it is looked at", func() bool { return r.at.Bus.Resources().Space.FitsBackground(0) != nil })
	}
}

func TestJobFailsWhileWritersStillHaveRoom(t *testing.T) {
	t.Parallel()
	for what, prepare := range copyingJobs(4 * piece) {
		t.Run(string(what), func(t *testing.T) {
			r, crowd := jobRigOnDisk(t)
			p := prepare(r)
			create(t, r.d, "other", piece)
			before := r.all()
			job := r.runs(r.begin(p.request, p.body(api.Pacing{Bandwidth: crawl})))
			crowd()
			_ = r.try(api.JobControl, verb(job, events.JobLimit)) // a restore may have failed by now
			if job = r.ends(job, events.JobFailed); job.Code != fault.NoSpace || !strings.Contains(job.Error.String(), "/the/disk") {
				t.Errorf("%+v", job)
			}
			r.shows(before)
			r.put("other", 0, 1)
		})
	}
}

func TestCancelledFlattenHasGivenBackWhenItEnds(t *testing.T) {
	r := newJobRig(t)
	p := copyingJobs(4 * piece)[events.JobFlatten](r)
	c := r.d.opened.Store.Compactor()
	before := c.Used()
	job := r.runs(r.begin(p.request, p.body(api.Pacing{Bandwidth: crawl})))
	clone, _ := r.d.opened.Store.Lookup("clone")
	if bytes, _, err := c.PullBytes(t.Context(), clone.ID(), piece); err != nil || bytes == 0 {
		t.Fatalf("%d bytes were pulled: %v", bytes, err)
	}
	r.ends(r.say(job, events.JobCancel), events.JobCancelled)
	if got := c.Used(); got != before {
		t.Errorf("the layers have %d bytes, and had %d", got, before)
	}
	r.shows(p.after)
}

func TestCloneOfADirectoryLeavesRoomForWriters(t *testing.T) {
	r, crowd := jobRigOnDisk(t)
	create(t, r.d, "disk0", 4*piece)
	r.keepHistory()
	r.put("disk0", 0, 1)
	request := api.PastCloneRequest{Into: "0123456789abcdef", Node: r.at.Node.Name, Position: r.now().Position}
	crowd()
	r.refused(fault.NoSpace, "/the/disk", api.PastClone, request)
}

func TestMoveOfAnImageLeavesRoomForWriters(t *testing.T) {
	r, crowd := jobRigOnDisk(t)
	create(t, r.d, "disk0", 4*piece)
	r.put("disk0", 0, 1)
	before := r.all()
	crowd()
	r.refused(fault.NoSpace, "/the/disk", api.ImageFeature, api.ImageFeatureRequest{Image: "disk0", Feature: events.FeatureLocal, Enabled: true})
	r.shows(before)
}
