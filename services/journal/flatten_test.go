package journal

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// Releases up to 0.6.0 could flatten without a job, and so left a flatten in the journal that had only started.
func TestStartedFlattenIsFinishedByTheNextOpening(t *testing.T) {
	r := newJobRig(t)
	r.family()
	want := r.all()
	clone, _ := r.d.opened.Store.Lookup("clone")
	_, err := r.d.opened.writer.LogSafe(events.Entry{Event: events.OperationStarted{Intent: events.ImageFlattened{Image: clone.ID()}}})
	wantNil(t, err)
	r.restart()
	if left, parent := r.d.opened.Store.Unfinished(), infoOf(t, r.at, r.d, "clone").Parent; len(left) != 0 || parent != "" {
		t.Errorf("unfinished: %+v; the parent is %q", left, parent)
	}
	r.do(api.SnapUnprotect, snapRequest("parent", "origin"))
	r.do(api.SnapRemove, snapRequest("parent", "origin"))
	r.shows(want.without("parent@origin"))
}

// While a flatten copies, which may take hours, other operations are carried out. It fails if its image is removed.
func TestOperationsGoOnBesideAFlattenJob(t *testing.T) {
	r := newJobRig(t)
	r.family()
	r.clone("parent", "origin", "doomed")
	slowly := api.Pacing{Bandwidth: crawl}
	job, doomed := r.begin(api.ImagePull, api.PullRequest{Image: "clone", Pacing: slowly}), r.begin(api.ImagePull, api.PullRequest{Image: "doomed", Pacing: slowly})
	r.snap("clone", "during")
	r.put("clone", 0, 12)
	r.rename("clone", "own")
	r.do(api.ImageRemove, api.ImageRequest{Image: "doomed"})
	want := r.all()
	if doomed = r.ends(r.say(doomed, events.JobLimit), events.JobFailed); doomed.Code != fault.NotFound {
		t.Errorf("%+v", doomed)
	}
	r.ends(r.say(job, events.JobLimit), events.JobCompleted)
	r.do(api.SnapUnprotect, snapRequest("parent", "origin"))
	r.do(api.SnapRemove, snapRequest("parent", "origin"))
	r.do(api.ImageRemove, api.ImageRequest{Image: "parent"})
	r.restart()
	r.shows(want.without("parent", "parent@origin"))
}
