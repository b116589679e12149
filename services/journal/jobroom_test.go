package journal

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// jobRigOnDisk returns a rig in which nobody waits for room, and what leaves room only for writers on its disk.
func jobRigOnDisk(t *testing.T) (r *jobRig, crowd func()) {
	t.Helper()
	t.Parallel()
	r, disk := &jobRig{t: t, at: sitetest.Start(t, "east")}, &disk{}
	disk.free.Store(900)
	withSpace(t, r.at, disk.space(), nil)
	r.mend()
	r.start()
	r.d.opened.writer.SetFullTimeout(0)
	return r, func() {
		disk.free.Store(68)
		sitetest.Eventually(t, "it is looked at", func() bool { return r.at.Bus.FitsBackground(0) != nil })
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
			_ = r.try(api.JobSay, verb(job, events.JobLimit)) // a restore may have failed by now
			if job = r.ends(job, events.JobFailed); job.Code != fault.NoSpace || !strings.Contains(job.Error, "/the/disk") {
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
	c := r.d.opened.Replica.Compactor()
	before := c.Used()
	job := r.runs(r.begin(p.request, p.body(api.Pacing{Bandwidth: crawl})))
	clone, _ := r.d.opened.Replica.Lookup("clone")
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
