package journal

import (
	"bytes"
	"context"
	"maps"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
)

const (
	// piece is what the tests of jobs write at once. Their images have four, unless a job is to take several steps.
	piece = 64 << 10
	// crawl is a bandwidth at which no job takes a step while a test lasts.
	crawl = 1
)

// jobRig is an owner of vms/prod whose files and journal fail on demand.
type jobRig struct {
	t    *testing.T
	at   *sitetest.Site
	s    *Service
	d    *directory
	stop func()
	cut  breakAt
	rule atomic.Pointer[func(vfstest.Op) error]
}

func newJobRig(t *testing.T) *jobRig {
	t.Helper()
	t.Parallel()
	return startJobRig(t)
}

func startJobRig(t *testing.T) *jobRig {
	t.Helper()
	r := &jobRig{t: t, at: sitetest.Start(t, "east")}
	r.repair()
	guarded(t, r.at, r.cut.guard, nil)
	r.start()
	return r
}

func (r *jobRig) start() {
	r.t.Helper()
	r.s, r.stop = with(r.t, r.at, func(d *Deps) {
		d.FS = vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error { return (*r.rule.Load())(op) })
	})
	r.d = acquire(r.t, r.s)
}

func (r *jobRig) restart() {
	r.t.Helper()
	r.stop()
	r.cut.arm(0)
	r.repair()
	r.start()
}

// failBy has rule asked about all that is done to files from now on. What was written before is applied first.
func (r *jobRig) failBy(rule func(vfstest.Op) error) {
	r.t.Helper()
	wantNil(r.t, r.d.opened.Applier.Drain(r.t.Context()))
	r.rule.Store(&rule)
}

func (r *jobRig) repair() { r.rule.Store(ptr(func(vfstest.Op) error { return nil })) }

func (r *jobRig) try(request api.Declaration, body any) error {
	r.t.Helper()
	return second(call(r.t, r.at, r.d, api.Retyped[any, any](request), body))
}

func (r *jobRig) do(request api.Declaration, body any) {
	r.t.Helper()
	must(r.t, r.at, r.d, api.Retyped[any, any](request), body)
}

// refused demands that a request is refused with a code, and in words that hold some text.
func (r *jobRig) refused(code fault.Code, text string, request api.Declaration, body any) {
	r.t.Helper()
	if err := r.try(request, body); err == nil || fault.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		r.t.Errorf("%s %+v: %v; want %s: %s", request, body, err, code, text)
	}
}

// put writes other data for each seed to the n-th piece of an image.
func (r *jobRig) put(image string, n, seed uint64) {
	r.t.Helper()
	r.write(image, n*piece, pattern(seed, piece))
}

func (r *jobRig) write(image string, offset uint64, data []byte) {
	r.t.Helper()
	dev := open(r.t, r.s, "vms/prod/"+image)
	write(r.t, dev, data, offset, false)
	wantNil(r.t, dev.Close(r.t.Context()))
}

func (r *jobRig) snap(image, name string) {
	r.t.Helper()
	r.do(api.SnapCreate, snapRequest(image, name))
}

// chain makes disk0 of the layers base, mid, top and an active one. Each covers a part of the one below.
func (r *jobRig) chain() {
	r.t.Helper()
	create(r.t, r.d, "disk0", 4*piece)
	for i, name := range []string{"base", "mid", "top"} {
		r.write("disk0", uint64(i)*piece, pattern(uint64(i), piece+5000))
		r.snap("disk0", name)
	}
	r.put("disk0", 3, 3)
}

// family makes parent, its snapshot origin, and a clone of that which has written a piece of its own.
func (r *jobRig) family() {
	r.t.Helper()
	r.familyOf(4 * piece)
}

func (r *jobRig) familyOf(size int) {
	r.t.Helper()
	create(r.t, r.d, "parent", uint64(size))
	r.write("parent", 0, pattern(10, size-piece))
	r.snap("parent", "origin")
	r.clone("parent", "origin", "clone")
	r.put("clone", 1, 11)
}

func (r *jobRig) clone(image, snapshot, name string) {
	r.t.Helper()
	if !snapshotsOf(r.t, r.at, r.d, image)[snapshot].Protected {
		r.do(api.SnapProtect, snapRequest(image, snapshot))
	}
	r.do(api.ImageClone, api.ImageCloneRequest{Image: image, Snapshot: snapshot, NewName: name})
}

// content returns all of an image or a snapshot.
func (r *jobRig) content(name string) []byte {
	r.t.Helper()
	dev := open(r.t, r.s, "vms/prod/"+name)
	data := read(r.t, dev, 0, int(dev.Info().Size))
	wantNil(r.t, dev.Close(r.t.Context()))
	return data
}

// contents are those of images and snapshots, by name.
type contents map[string][]byte

// without returns them but for some.
func (c contents) without(names ...string) contents {
	rest := maps.Clone(c)
	maps.DeleteFunc(rest, func(name string, _ []byte) bool { return slices.Contains(names, name) })
	return rest
}

// all reads every export.
func (r *jobRig) all() contents {
	r.t.Helper()
	wantNil(r.t, r.d.opened.operations.AwaitSettled(r.t.Context()))
	names, err := r.s.Exports().List(r.t.Context())
	wantNil(r.t, err)
	all := contents{}
	for _, name := range names {
		name = strings.TrimPrefix(name, "vms/prod/")
		all[name] = r.content(name)
	}
	return all
}

// shows demands that the directory has these exports and no others.
func (r *jobRig) shows(want contents) {
	r.t.Helper()
	got := r.all()
	if a, b := slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)); !slices.Equal(a, b) {
		r.t.Fatalf("there are %q, want %q", a, b)
	}
	for name := range want {
		if !bytes.Equal(got[name], want[name]) {
			r.t.Errorf("%s holds something else", name)
		}
	}
}

func (r *jobRig) begin(request api.Declaration, body any) api.Job {
	r.t.Helper()
	return must(r.t, r.at, r.d, api.Retyped[any, api.Job](request), body)
}

// ready starts an active commit of clone, and returns it when it is ready.
func (r *jobRig) ready(request api.CommitRequest) api.Job {
	r.t.Helper()
	request.Image, request.Active = "clone", true
	return r.reaches(r.begin(api.ImageCommit, request), events.JobIsReady)
}

func (r *jobRig) jobs() []api.Job {
	r.t.Helper()
	return must(r.t, r.at, r.d, api.JobList, api.ImageRequest{})
}

func (r *jobRig) info(job api.Job) api.Job {
	r.t.Helper()
	return must(r.t, r.at, r.d, api.JobInfo, api.JobRequest{ID: job.ID})
}

func verb(job api.Job, v events.JobVerb) api.JobVerbRequest {
	return api.JobVerbRequest{ID: job.ID, Verb: v}
}

// say says a verb to a job; limit lifts its limit.
func (r *jobRig) say(job api.Job, v events.JobVerb) api.Job {
	r.t.Helper()
	return must(r.t, r.at, r.d, api.JobControl, verb(job, v))
}

func (r *jobRig) wait(job api.Job) (api.Job, error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), sitetest.WaitTimeout)
	defer cancel()
	return api.JobWait.Call(ctx, api.Watch(api.ToHost(r.at.Bus.Conn(), r.d.dir.ID), sitetest.WaitTimeout, nil), api.JobRequest{ID: job.ID})
}

// reaches demands the state in which a job stops going on by itself.
func (r *jobRig) reaches(job api.Job, want events.JobState) api.Job {
	r.t.Helper()
	job, err := r.wait(job)
	if err != nil || job.State != want {
		r.t.Fatalf("%+v, %v; want it %s", job, err, want)
	}
	return job
}

func (r *jobRig) ends(job api.Job, want events.JobEnding) api.Job {
	r.t.Helper()
	if job = r.reaches(job, events.JobIsConcluded); job.Ending != want {
		r.t.Fatalf("%+v; want it %s", job, want)
	}
	return job
}

// runs returns a job once its worker has looked at it.
func (r *jobRig) runs(job api.Job) api.Job {
	r.t.Helper()
	sitetest.Eventually(r.t, "the job runs", func() bool {
		job = r.info(job)
		return job.State == events.JobIsRunning
	})
	return job
}

// told demands all that listeners were told of jobs. It ends the service, which so has nothing left to tell.
func (r *jobRig) told(want ...events.Lifecycle) {
	r.t.Helper()
	r.stop()
	var got []events.Lifecycle
	for _, n := range notes(r.t, r.at) {
		if slices.Contains([]events.Lifecycle{events.JobBegan, events.JobReady, events.JobHitError, events.JobEnded}, n.What) {
			got = append(got, n.What)
		}
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("listeners were told %q, want %q", got, want)
	}
}

// guest connects to an export over NBD.
func (r *jobRig) guest(name string) *nbdclient.Conn {
	r.t.Helper()
	return dialExport(r.t, r.at, r.s.Exports(), name)
}

// dialExport serves some exports, and connects to one as a client that never reconnects.
func dialExport(t *testing.T, at *sitetest.Site, exports nbd.Exports, name string) *nbdclient.Conn {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	wantNil(t, err)
	server := nbd.New(nbd.Config{Exports: exports, Log: at.Log})
	sitetest.Run(t, func(ctx context.Context) error { return server.Serve(ctx, listener) })
	conn, err := nbdclient.Dial(t.Context(), "tcp", listener.Addr().String(), "vms/prod/"+name)
	wantNil(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// leaves returns when the owner has noticed that its only guest is gone.
func (r *jobRig) leaves(guest *nbdclient.Conn) {
	r.t.Helper()
	wantNil(r.t, guest.Close(r.t.Context()))
	sitetest.Eventually(r.t, "the session has ended", func() bool { return len(r.d.sessions.Keys()) == 0 })
}

func (r *jobRig) keepHistory() {
	r.t.Helper()
	r.do(api.PastSet, api.PastSetRequest{Keep: ptr(retentionMax)})
}

// now returns the present moment.
func (r *jobRig) now() api.PointInTime {
	return api.PointInTime{Position: r.d.opened.Applier.Marks().Logged.Position}
}

func (r *jobRig) restore(at api.PointInTime) api.Job {
	r.t.Helper()
	return r.ends(r.begin(api.PastRestore, api.RestoreRequest{At: at}), events.JobCompleted)
}

// plannedJob is a job that can be started, and what the directory shows when it has come to its end.
type plannedJob struct {
	request api.Declaration
	body    func(api.Pacing) any
	after   contents
}

// copyingJobs prepare, by type, the jobs that copy: an image of so many bytes, or most of it.
func copyingJobs(size int) map[events.JobType]func(*jobRig) plannedJob {
	return map[events.JobType]func(*jobRig) plannedJob{
		events.JobCommit: func(r *jobRig) plannedJob {
			create(r.t, r.d, "disk0", uint64(size))
			r.write("disk0", 0, pattern(1, size))
			r.snap("disk0", "base")
			r.put("disk0", 1, 2)
			r.snap("disk0", "top")
			body := func(p api.Pacing) any { return api.CommitRequest{Image: "disk0", Top: "top", Delete: true, Pacing: p} }
			return plannedJob{api.ImageCommit, body, r.all().without("disk0@base")}
		},
		events.JobFlatten: func(r *jobRig) plannedJob {
			r.familyOf(size)
			wantNil(r.t, r.d.opened.Applier.Drain(r.t.Context())) // else the clone's own piece counts as copied
			return plannedJob{api.ImagePull, func(p api.Pacing) any { return api.PullRequest{Image: "clone", Pacing: p} }, r.all()}
		},
		events.JobRestore: func(r *jobRig) plannedJob {
			create(r.t, r.d, "disk0", uint64(size))
			r.keepHistory()
			r.write("disk0", 0, pattern(1, size-piece))
			moment, then := r.now(), r.all()
			r.write("disk0", piece, pattern(2, size-piece))
			return plannedJob{api.PastRestore, func(p api.Pacing) any { return api.RestoreRequest{At: moment, Pacing: p} }, then}
		},
	}
}

// eachCopyingJob runs a test for each of them, on a rig of its own.
func eachCopyingJob(t *testing.T, size int, test func(*jobRig, plannedJob)) {
	t.Parallel()
	for what, prepare := range copyingJobs(size) {
		t.Run(string(what), func(t *testing.T) {
			r := newJobRig(t)
			test(r, prepare(r))
		})
	}
}
