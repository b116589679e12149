package journal

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// held starts a restore, and returns when it has put the first image back and waits to write to it.
func (r *jobRig) held(at api.PointInTime) api.Job {
	r.t.Helper()
	before := r.now().Position
	job := r.begin(api.PastRestore, api.RestoreRequest{At: at, Bandwidth: crawl})
	sitetest.Eventually(r.t, "an image is restored", func() bool {
		return slices.ContainsFunc(journalOf(r.t, r.at, r.d), func(e logEntry) bool {
			started, _ := e.Event.(events.OperationStarted)
			_, restored := started.Intent.(events.ImageRestored)
			return restored && e.position > before
		})
	})
	return job
}

func (r *jobRig) rename(from, to string) {
	r.t.Helper()
	r.do(api.ImageRename, api.ImageNameRequest{Image: from, NewName: to})
}

func (r *jobRig) feature(image, feature string, on bool) {
	r.t.Helper()
	r.do(api.ImageFeature, api.ImageFeatureRequest{Image: image, Feature: feature, Enabled: on})
}

// pair makes the images a and b, with a piece from before the history began and one from after.
func (r *jobRig) pair() {
	r.t.Helper()
	for i, name := range []string{"a", "b"} {
		create(r.t, r.d, name, 4*piece)
		r.put(name, 0, uint64(i))
	}
	r.keepHistory()
	r.put("a", 1, 2)
	r.put("b", 1, 3)
}

// mistakes are what can happen to a pair after a moment.
func mistakes() map[string]func(*jobRig) {
	return map[string]func(*jobRig){
		"written": func(r *jobRig) { r.write("a", 1000, pattern(7, 3*piece)) },
		"created": func(r *jobRig) { create(r.t, r.d, "c", piece); r.put("c", 0, 7) },
		"removed": func(r *jobRig) { r.do(api.ImageRemove, api.ImageRequest{Image: "a"}) },
		"replaced": func(r *jobRig) {
			r.do(api.ImageRemove, api.ImageRequest{Image: "a"})
			create(r.t, r.d, "a", piece)
		},
		"renamed": func(r *jobRig) {
			r.rename("a", "c")
			r.do(api.ImageLink, api.ImageNameRequest{Image: "b", NewName: "d"})
		},
		"swapped": func(r *jobRig) { r.rename("a", "c"); r.rename("b", "a"); r.rename("c", "b") },
		"resized": func(r *jobRig) {
			r.do(api.ImageResize, api.ImageResizeRequest{Image: "a", Size: 512, AllowShrink: true})
			r.do(api.ImageResize, api.ImageResizeRequest{Image: "b", Size: 9 * piece})
			r.put("b", 8, 7)
		},
		"read-only": func(r *jobRig) { r.put("a", 1, 7); r.feature("a", events.FeatureReadOnly, true) },
	}
}

// A cancel in the middle undoes a restore. One that completes is undone by a restore to its own position.
func TestRestoreGoesBackAndForth(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, mistake := range mistakes() {
		t.Run(name, func(t *testing.T) {
			r := newJobRig(t)
			r.pair()
			moment, then := r.now(), r.all()
			mistake(r)
			later := r.all()
			r.ends(r.say(r.held(moment), events.JobCancel), events.JobCancelled)
			r.shows(later)
			r.restore(moment)
			r.shows(then)
			r.put("a", 3, 8)
			job, _ := r.d.opened.Store.Jobs().Find(func(store.Job) bool { return true })
			undone := job.ID()
			r.refused(fault.NotFound, "was being restored", api.PastFind, api.PointInTime{Position: undone + 2})
			r.restore(api.PointInTime{Position: undone})
			r.restart()
			r.shows(later)
		})
	}
}

func TestRestoreKeepsClientsAndOperationsOut(t *testing.T) {
	r := newJobRig(t)
	r.pair()
	r.snap("a", "s")
	moment, then := r.now(), r.all()
	r.put("a", 1, 7)
	guest := r.guest("b")
	r.refused(fault.Busy, "open in 1 NBD sessions", api.PastRestore, api.RestoreRequest{At: moment})
	r.leaves(guest)
	job := r.held(moment)
	for range 2 {
		r.runs(job)
		const refusal = "job restore of vms/prod in state running cannot take"
		demandCode(t, fault.Busy, second(r.s.Exports().Open(t.Context(), "vms/prod/b")))
		r.refused(fault.Busy, refusal, api.ImageCreate, api.ImageCreateRequest{Image: "c", Size: piece})
		r.refused(fault.Busy, refusal, api.ImageFill, api.ImageFillRequest{Image: "b", Length: 4, Pattern: []byte("ab")})
		r.refused(fault.Busy, refusal, api.MetadataSet, api.MetadataRequest{Image: "b", Key: "k"})
		r.refused(fault.Busy, refusal, api.SnapCreate, snapRequest("", "t"))
		r.refused(fault.Busy, refusal, api.MarkSet, api.MarkRequest{Name: "m"})
		r.refused(fault.Busy, refusal, api.PastSet, api.PastSetRequest{Keep: ptr(retentionMin)})
		r.refused(fault.Busy, refusal, api.PastRestore, api.RestoreRequest{At: moment})
		r.refusesImport("b")
		if !bytes.Equal(r.content("a@s"), then["a@s"]) {
			t.Error("a snapshot shows something else meanwhile")
		}
		r.restart()
	}
	r.ends(r.say(job, events.JobLimit), events.JobCompleted)
	r.shows(then)
}

// An image that came later stays for the sake of its snapshots, under another name if its own is needed.
func TestSnapshotsMadeSinceOutlastARestore(t *testing.T) {
	r := newJobRig(t)
	r.pair()
	r.snap("b", "early")
	r.put("b", 2, 4)
	moment, then := r.now(), r.all()
	r.put("a", 1, 7)
	r.snap("a", "late")
	r.do(api.SnapRollback, snapRequest("b", "early"))
	r.rename("a", "old")
	create(t, r.d, "a", piece)
	r.put("a", 0, 8)
	r.snap("a", "new")
	later := r.all()
	r.ends(r.say(r.held(moment), events.JobCancel), events.JobCancelled)
	r.shows(later)
	moved := "a.before-restore-" + r.restore(moment).ID
	maps.Copy(then, contents{"a@late": later["old@late"], moved: later["a"], moved + "@new": later["a@new"]})
	r.shows(then)
	r.snap("", "more")
}

func TestRestoreGoesBackBeforeJobs(t *testing.T) {
	t.Parallel()
	for name, job := range map[string]func(*jobRig){
		"pivot": func(r *jobRig) { r.ends(r.say(r.ready(api.CommitRequest{}), events.JobPivot), events.JobPivoted) },
		"pivot and delete": func(r *jobRig) {
			r.ends(r.say(r.ready(api.CommitRequest{Delete: true}), events.JobPivot), events.JobPivoted)
		},
		"stop":    func(r *jobRig) { r.ends(r.say(r.ready(api.CommitRequest{}), events.JobCancel), events.JobStopped) },
		"flatten": func(r *jobRig) { r.ends(r.begin(api.ImagePull, api.PullRequest{Image: "clone"}), events.JobCompleted) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newJobRig(t)
			r.family()
			r.keepHistory()
			r.put("clone", 2, 12)
			moment, then := r.now(), r.all()
			job(r)
			later := r.all()
			r.ends(r.say(r.held(moment), events.JobCancel), events.JobCancelled)
			r.shows(later)
			r.restore(moment)
			r.restart()
			switch name { // snapshots stay where they are, and none comes back
			case "pivot":
				then["clone@origin"] = then["parent@origin"]
				fallthrough
			case "pivot and delete":
				then = then.without("parent@origin")
			}
			r.shows(then)
		})
	}
}

func TestRestoreBringsSettingsBack(t *testing.T) {
	r := newJobRig(t)
	r.pair()
	r.do(api.MetadataSet, api.MetadataRequest{Image: "a", Key: "kept", Value: "then"})
	r.do(api.SnapLimit, api.SnapLimitRequest{Image: "a", Limit: 5})
	r.feature("a", events.FeatureReadOnly, true)
	moment, then := r.now(), r.all()
	r.feature("a", events.FeatureReadOnly, false)
	r.do(api.MetadataSet, api.MetadataRequest{Image: "a", Key: "kept", Value: "later"})
	r.do(api.MetadataSet, api.MetadataRequest{Image: "a", Key: "new", Value: "later"})
	r.do(api.SnapLimit, api.SnapLimitRequest{Image: "a"})
	r.do(api.SnapLimit, api.SnapLimitRequest{Image: "b", Limit: 1})
	r.put("a", 1, 7)
	r.restore(moment)
	r.shows(then)
	metadata := must(t, r.at, r.d, api.MetadataList, api.ImageRequest{Image: "a"})
	a, b := infoOf(t, r.at, r.d, "a"), infoOf(t, r.at, r.d, "b")
	if !a.ReadOnly || a.SnapshotLimit != 5 || b.SnapshotLimit != 0 || !maps.Equal(metadata, map[string]string{"kept": "then"}) {
		t.Errorf("%+v with %v, and %+v", a, metadata, b)
	}
}

// The history has nothing of a local image's content, so that stays. Only its name may be needed.
func TestRestoreSparesLocalImages(t *testing.T) {
	tier.Medium(t)
	r := newJobRig(t)
	r.pair()
	moment, then := r.now(), r.all()
	r.feature("b", events.FeatureLocal, true)
	r.put("b", 0, 7)
	r.rename("a", "old")
	create(t, r.d, "a", piece)
	r.feature("a", events.FeatureLocal, true)
	r.put("a", 0, 8)
	later := r.all()
	r.ends(r.say(r.held(moment), events.JobCancel), events.JobCancelled)
	r.shows(later)
	job := r.restore(moment)
	r.restart()
	r.shows(contents{"a": then["a"], "b": later["b"], "a.before-restore-" + job.ID: later["a"]})
}

func TestRestoreBringsNoLocalImageBack(t *testing.T) {
	r := newJobRig(t)
	r.pair()
	r.feature("a", events.FeatureLocal, true)
	moment, then := r.now(), r.all()
	r.do(api.ImageRemove, api.ImageRequest{Image: "a"})
	r.restore(moment)
	r.shows(then.without("a"))
}
