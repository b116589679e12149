//go:build medium || long

package jobs_test

import (
	"fmt"
	"slices"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

const (
	// A job takes one step for an image of smallScene bytes, and several for one of largeScene.
	smallScene, largeScene = 1 << 20, 2*store.StepBytes + 512<<10
	// crawl is a bandwidth at which a job never takes a step.
	crawl = "1"
)

// scene is a job, and a directory that is made for it.
type scene struct {
	name string
	// prepare fills a directory in which the image a is, all of it written.
	prepare func(s *harness.Site, dir string)
	command []string // what starts the job and waits for it; the directory is put before its first argument
	ending  events.JobEnding
	effect  func(before harness.Catalogue, job api.Job) harness.Catalogue
	layers  int // that have files in the end; 0 where restore points, which come by time, decide that
}

func scenes() []scene {
	return []scene{
		{"intermediate commit", threeSnapshots, []string{"commit", "/a", "--top", "s3", "--delete", "--wait"}, events.JobCompleted, onlyTop, 2},
		// A mark keeps a layer from being lifted into, so the snapshots go first and the job is finalizing.
		{"commit over a mark", func(s *harness.Site, dir string) {
			s.Must("mark", dir, "m")
			threeSnapshots(s, dir)
		}, []string{"commit", "/a", "--top", "s3", "--delete", "--wait"}, events.JobCompleted, onlyTop, 3},
		{"active commit", writtenApart, []string{"commit", "/c", "--active", "--delete", "--wait"}, events.JobPivoted, pivoted, 3},
		{"flatten", harness.WrittenClone, []string{"flatten", "/c"}, events.JobCompleted, func(c harness.Catalogue, _ api.Job) harness.Catalogue {
			return harness.FlattenImage("", "c").Effect(c)
		}, 2},
		{"restore", spoiledSinceMoment, []string{"restore", "", "--at"}, events.JobCompleted, func(c harness.Catalogue, _ api.Job) harness.Catalogue { return sceneMoment(c) }, 0},
	}
}

func threeSnapshots(s *harness.Site, dir string) {
	for i := range 3 {
		s.Must("snap", "create", fmt.Sprintf("%s/a@s%d", dir, i+1))
		s.Put(dir+"/a", uint64(i+1)*70_000, harness.Filled(byte(2+i), 100_000))
	}
}

func onlyTop(c harness.Catalogue, _ api.Job) harness.Catalogue {
	c = c.Clone()
	delete(c["a"].Snaps, "s1")
	delete(c["a"].Snaps, "s2")
	return c
}

// writtenApart has the parent written too, which an active commit keeps as a snapshot.
func writtenApart(s *harness.Site, dir string) {
	harness.WrittenClone(s, dir)
	s.Put(dir+"/a", 120_000, harness.Filled(3, 100_000))
}

func pivoted(c harness.Catalogue, job api.Job) harness.Catalogue {
	after := harness.Catalogue{}.Plus("a", c["c"].Content, "")
	after["a"].Snaps[job.Kept] = harness.SnapState{Content: c["a"].Content}
	return after
}

// sceneMoment is what the directory held at the position that spoiledSinceMoment leaves in the metadata of a.
func sceneMoment(spoiled harness.Catalogue) harness.Catalogue {
	a := harness.Filled(1, len(spoiled["a"].Content))
	copy(a[1000:], harness.Filled(2, len(a)-100_000))
	return harness.Catalogue{}.Plus("a", a, "").Plus("b", slices.Concat(harness.Filled(3, 5000), make([]byte, harness.OperationUnit-5000)), "")
}

// spoiledSinceMoment makes a point in time long after its restore point, and then overwrites, removes and adds an
// image.
func spoiledSinceMoment(s *harness.Site, dir string) {
	size := len(harness.ContentOf(s, dir+"/a"))
	s.Must("history", "set", dir, "--keep", "1d")
	s.Must("image", "create", dir+"/b", "--size", fmt.Sprint(harness.OperationUnit))
	s.Put(dir+"/a", 1000, harness.Filled(2, size-100_000))
	s.Put(dir+"/b", 0, harness.Filled(3, 5000))
	at := harness.Query[harness.Position](s, "journal", "status", dir)
	s.Must("image", "meta", "set", dir+"/a", "moment", fmt.Sprintf("%d.%d", at.Tag, at.Entry))
	s.Put(dir+"/a", uint64(size-200_000), harness.Filled(4, 200_000))
	s.MustUnused("image", "remove", dir+"/b")
	s.Must("image", "create", dir+"/later", "--size", fmt.Sprint(harness.OperationUnit))
}

// staged is a scene in a directory.
type staged struct {
	scene
	dir    string
	about  string // what the job is asked for by
	before harness.Catalogue
}

// stage prepares a scene in a new directory, which replicas follow from its beginning.
func (c scene) stage(s *harness.Site, dir string, size int, replicas ...*harness.Site) staged {
	s.T.Helper()
	s.CreateImage(dir+"/a", fmt.Sprint(size), "--object-size", "256KiB")
	for _, r := range replicas {
		r.Must("mirror", "add", dir)
		harness.AwaitLevel(s.T, s, r, dir)
	}
	s.Put(dir+"/a", 0, harness.Filled(1, size))
	c.prepare(s, dir)
	g := staged{c, dir, dir + c.command[1], s.Catalogue(dir)}
	g.command = slices.Concat([]string{c.command[0], g.about}, c.command[2:])
	if moment, ok := g.before["a"].Metadata["moment"]; ok {
		g.command = append(g.command, moment)
	}
	return g
}

// hold starts the job and leaves it in its middle: ready, or with a part of its bytes copied if it has many.
func (g staged) hold(s *harness.Site) {
	s.T.Helper()
	command := s.Begin(append(slices.Clone(g.command), "--bandwidth", crawl)...)
	defer command.Kill() // the job outlives it
	if g.ending == events.JobPivoted {
		s.AwaitJob(g.dir, "is ready", func(j api.Job) bool { return j.Ready })
	} else if s.AwaitJob(g.dir, "knows its size", func(j api.Job) bool { return j.End > 1 }).End > store.StepBytes {
		s.Must("job", "limit", g.about, fmt.Sprint(store.StepBytes))
		s.AwaitJob(g.dir, "has taken a step", func(j api.Job) bool { return j.Cur > 0 })
		_ = s.Run("job", "limit", g.about, crawl) // on a busy machine it may have ended
	}
}

// finish takes the job to its end from wherever it stands, also from before its beginning, and returns what the
// directory must hold.
func (g staged) finish(s *harness.Site) harness.Catalogue {
	s.T.Helper()
	if len(s.Jobs(g.dir)) == 0 {
		s.DemandCatalogue(g.dir, g.before)
		s.MustUnused(g.command...)
	}
	if s.Jobs(g.dir)[0].Bandwidth > 0 {
		_ = s.Run("job", "limit", g.about, "0") // refused if it has ended
	}
	job := s.AwaitJob(g.dir, "is ready or has ended", func(j api.Job) bool { return j.Ready || j.Ending != "" })
	if job.Ready {
		job = harness.Query[api.Job](s, "job", "pivot", g.about)
	}
	if job.Ending != g.ending {
		s.T.Fatalf("want a job that is %s: %+v", g.ending, job)
	}
	return g.effect(g.before, job)
}

// told returns the events of the whole job.
func (g staged) told() []string {
	if g.ending == events.JobPivoted {
		return []string{"job_created", "job_ready", "pivoted"}
	}
	return []string{"job_created", string(g.ending)}
}
