package e2e_test

import (
	"bytes"
	"fmt"
	"slices"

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
	prepare func(s *site, dir string)
	command []string // what starts the job and waits for it; the directory is put before its first argument
	ending  events.JobEnding
	effect  func(before catalogue, job api.Job) catalogue
	layers  int // that have files in the end; 0 where restore points, which come by time, decide that
}

func scenes() []scene {
	return []scene{
		{"intermediate commit", threeSnapshots, []string{"commit", "/a", "--top", "s3", "--delete", "--wait"}, events.JobCompleted, onlyTop, 2},
		// A mark keeps a layer from being lifted into, so the snapshots go first and the job is finalizing.
		{"commit over a mark", func(s *site, dir string) {
			s.must("mark", dir, "m")
			threeSnapshots(s, dir)
		}, []string{"commit", "/a", "--top", "s3", "--delete", "--wait"}, events.JobCompleted, onlyTop, 3},
		{"active commit", writtenApart, []string{"commit", "/c", "--active", "--delete", "--wait"}, events.JobPivoted, pivoted, 3},
		{"flatten", writtenClone, []string{"flatten", "/c"}, events.JobCompleted, func(c catalogue, _ api.Job) catalogue {
			return flattenImage("", "c").effect(c)
		}, 2},
		{"restore", spoiledSinceMoment, []string{"restore", "", "--at"}, events.JobCompleted, func(c catalogue, _ api.Job) catalogue { return sceneMoment(c) }, 0},
	}
}

func filled(pattern byte, n int) []byte { return bytes.Repeat([]byte{pattern}, n) }

func threeSnapshots(s *site, dir string) {
	for i := range 3 {
		s.must("snap", "create", fmt.Sprintf("%s/a@s%d", dir, i+1))
		s.put(dir+"/a", uint64(i+1)*70_000, filled(byte(2+i), 100_000))
	}
}

func onlyTop(c catalogue, _ api.Job) catalogue {
	c = c.clone()
	delete(c["a"].Snaps, "s1")
	delete(c["a"].Snaps, "s2")
	return c
}

func writtenClone(s *site, dir string) {
	s.must("snap", "create", dir+"/a@base")
	s.must("snap", "protect", dir+"/a@base")
	s.must("clone", dir+"/a@base", dir+"/c")
	s.put(dir+"/c", 70_000, filled(2, 100_000))
}

// writtenApart has the parent written too, which an active commit keeps as a snapshot.
func writtenApart(s *site, dir string) {
	writtenClone(s, dir)
	s.put(dir+"/a", 120_000, filled(3, 100_000))
}

func pivoted(c catalogue, job api.Job) catalogue {
	after := catalogue{}.plus("a", c["c"].Content, "")
	after["a"].Snaps[job.Kept] = snapState{Content: c["a"].Content}
	return after
}

// sceneMoment is what the directory held at the position that spoiledSinceMoment leaves in the metadata of a.
func sceneMoment(spoiled catalogue) catalogue {
	a := filled(1, len(spoiled["a"].Content))
	copy(a[1000:], filled(2, len(a)-100_000))
	return catalogue{}.plus("a", a, "").plus("b", slices.Concat(filled(3, 5000), make([]byte, operationUnit-5000)), "")
}

// spoiledSinceMoment makes a point in time long after its restore point, and then overwrites, removes and adds an
// image.
func spoiledSinceMoment(s *site, dir string) {
	size := len(contentOf(s, dir+"/a"))
	s.must("history", "set", dir, "--keep", "1d")
	s.must("image", "create", dir+"/b", "--size", fmt.Sprint(operationUnit))
	s.put(dir+"/a", 1000, filled(2, size-100_000))
	s.put(dir+"/b", 0, filled(3, 5000))
	at := query[position](s, "journal", "status", dir)
	s.must("image", "meta", "set", dir+"/a", "moment", fmt.Sprintf("%d.%d", at.Tag, at.Entry))
	s.put(dir+"/a", uint64(size-200_000), filled(4, 200_000))
	s.mustUnused("image", "remove", dir+"/b")
	s.must("image", "create", dir+"/later", "--size", fmt.Sprint(operationUnit))
}

// staged is a scene in a directory.
type staged struct {
	scene
	dir    string
	about  string // what the job is asked for by
	before catalogue
}

// stage prepares a scene in a new directory, which replicas follow from its beginning.
func (c scene) stage(s *site, dir string, size int, replicas ...*site) staged {
	s.t.Helper()
	s.createImage(dir+"/a", fmt.Sprint(size), "--object-size", "256KiB")
	for _, r := range replicas {
		r.must("mirror", "add", dir)
		awaitLevel(s.t, s, r, dir)
	}
	s.put(dir+"/a", 0, filled(1, size))
	c.prepare(s, dir)
	g := staged{c, dir, dir + c.command[1], s.catalogue(dir)}
	g.command = slices.Concat([]string{c.command[0], g.about}, c.command[2:])
	if moment, ok := g.before["a"].Metadata["moment"]; ok {
		g.command = append(g.command, moment)
	}
	return g
}

// hold starts the job and leaves it in its middle: ready, or with a part of its bytes copied if it has many.
func (g staged) hold(s *site) {
	s.t.Helper()
	command := s.begin(append(slices.Clone(g.command), "--bandwidth", crawl)...)
	defer command.kill() // the job outlives it
	if g.ending == events.JobPivoted {
		s.awaitJob(g.dir, "is ready", func(j api.Job) bool { return j.Ready })
	} else if s.awaitJob(g.dir, "knows its size", func(j api.Job) bool { return j.End > 1 }).End > store.StepBytes {
		s.must("job", "limit", g.about, fmt.Sprint(store.StepBytes))
		s.awaitJob(g.dir, "has taken a step", func(j api.Job) bool { return j.Cur > 0 })
		_ = s.run("job", "limit", g.about, crawl) // on a busy machine it may have ended
	}
}

// finish takes the job to its end from wherever it stands, also from before its beginning, and returns what the
// directory must hold.
func (g staged) finish(s *site) catalogue {
	s.t.Helper()
	if len(s.jobs(g.dir)) == 0 {
		s.demandCatalogue(g.dir, g.before)
		s.mustUnused(g.command...)
	}
	if s.jobs(g.dir)[0].Bandwidth > 0 {
		_ = s.run("job", "limit", g.about, "0") // refused if it has ended
	}
	job := s.awaitJob(g.dir, "is ready or has ended", func(j api.Job) bool { return j.Ready || j.Ending != "" })
	if job.Ready {
		job = query[api.Job](s, "job", "pivot", g.about)
	}
	if job.Ending != g.ending {
		s.t.Fatalf("want a job that is %s: %+v", g.ending, job)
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
