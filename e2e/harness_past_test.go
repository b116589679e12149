package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/proto/api"
)

// in returns the site as it runs now, for a subtest to fail by.
func (s *site) in(t *testing.T) *site {
	copied := *s
	copied.t = t
	return &copied
}

// begin starts a command that the test may kill, and does not wait for it.
func (s *site) begin(args ...string) *process {
	s.t.Helper()
	return startProcess(s.t, args[0], filepath.Join(s.dir, "commands.log"), append([]string{s.program(), "--nats-url", s.url()}, args...)...)
}

// inquire asks a site over NATS, which is far cheaper than a command, until it answers.
func inquire[Body, T any](s *site, id events.DirectoryID, request caller[Body, T], body Body) (reply T) {
	s.t.Helper()
	options := []nats.Option{nats.Timeout(waitTimeout)}
	if s.ca != "" { // it requires keys too
		key, err := keys.Load(s.creds)
		if err != nil {
			s.t.Fatal(err)
		}
		options = append(append(options, key.Options()...), nats.RootCAs(s.ca))
	}
	await(s.t, waitTimeout, request.String()+" at "+s.name, func() error {
		nc, err := nats.Connect(s.url(), options...)
		if err != nil {
			return err
		}
		defer nc.Close()
		ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
		defer cancel()
		reply, err = request.Call(ctx, api.ToHost(nc, id), body)
		return err
	})
	return reply
}

func (s *site) directoryID(dir string) events.DirectoryID {
	s.t.Helper()
	pool, path, _ := strings.Cut(dir, "/")
	return inquire(s, "", api.DirectoryResolve, events.DirectoryName{Pool: pool, Path: "/" + path}).ID
}

// catalogue is catalogueOf without a process for each question, for images that have one name.
func (s *site) catalogue(dir string) catalogue {
	s.t.Helper()
	id, out := s.directoryID(dir), catalogue{}
	for _, image := range inquire(s, id, api.ImageList, api.Nothing{}) {
		out[image.Image] = imageState{
			Names: image.Names, Parent: image.Parent, Content: contentOf(s, image.Name), Snaps: map[string]snapState{},
			Metadata: inquire(s, id, api.MetadataList, api.ImageRequest{Image: image.Image}),
		}
	}
	for _, snap := range inquire(s, id, api.SnapList, api.ImageRequest{}) {
		out[snap.Image].Snaps[snap.Snapshot] = snapState{contentOf(s, snap.Name), snap.Protected}
	}
	return out
}

// jobs lists the jobs of a directory's journal.
func (s *site) jobs(dir string) []api.Job {
	s.t.Helper()
	all := inquire(s, s.directoryID(dir), api.JobList, api.ImageRequest{})
	return slices.DeleteFunc(all, func(job api.Job) bool { return ofACopy(string(job.Type)) })
}

// ofACopy reports whether a text names a first sync, a resync or a verification.
func ofACopy(text string) bool { return contains(text, "sync") || contains(text, "verify") }

// demandCatalogue fails the test unless a directory holds exactly this.
func (s *site) demandCatalogue(dir string, want catalogue) {
	s.t.Helper()
	if difference := want.difference(s.catalogue(dir)); difference != "" {
		s.t.Fatalf("%s at %s (-must +is): %.3000s", dir, s.name, difference)
	}
}

// awaitJob waits until the one job of a directory is as wanted.
func (s *site) awaitJob(dir, what string, ok func(api.Job) bool) api.Job {
	s.t.Helper()
	var jobs []api.Job
	await(s.t, waitTimeout, "the job of "+dir+" at "+s.name+" "+what, func() error {
		jobs = s.jobs(dir)
		return unless(len(jobs) == 1 && ok(jobs[0]), "%+v", jobs)
	})
	return jobs[0]
}

// jobEvents returns what listeners were told of the jobs in a directory's journal: job_created, job_ready, and for
// job_ended the ending.
func (s *site) jobEvents(dir string) (told []string) {
	s.t.Helper()
	for line := range strings.Lines(s.must("events", "--stream", "LIFECYCLE")) {
		var m struct {
			Event struct{ Pool, Path, What, Detail string }
		}
		if err := json.Unmarshal([]byte(line), &m); err != nil {
			s.t.Fatalf("%v in %s", err, line)
		}
		switch e := m.Event; {
		case e.Pool+e.Path != dir, ofACopy(e.Detail):
		case e.What == "job_ended":
			ending, _, _ := strings.Cut(e.Detail, ":")
			told = append(told, ending)
		case strings.HasPrefix(e.What, "job_"):
			told = append(told, e.What)
		}
	}
	return told
}

// awaitJobEvents waits until the sites together have told exactly this of the jobs in a directory.
func awaitJobEvents(dir string, want []string, sites ...*site) {
	t := sites[0].t
	t.Helper()
	await(t, waitTimeout, "each event of the job in "+dir+" is told once", func() error {
		var told []string
		for _, s := range sites {
			told = append(told, s.jobEvents(dir)...)
		}
		return unless(slices.Equal(told, want), "told were %q, want %q", told, want)
	})
}

// awaitLayers waits until a site's copy of a directory has so many written layers, each with its file of data and
// of checksums, and nothing half made is beside it.
func (s *site) awaitLayers(dir string, n int) {
	s.t.Helper()
	folder := filepath.Join(s.data(), "replicas", string(s.directoryID(dir)))
	await(s.t, waitTimeout, fmt.Sprintf("%s at %s has %d layers", dir, s.name, n), func() error {
		files, err := filepath.Glob(folder + "*/layers/*")
		if err != nil {
			return err
		}
		return unless(len(files) == 2*n, "it has %q", files)
	})
}

// demandSame fails the test unless a replica comes to hold what its primary does, and this, by its own comparison too.
func demandSame(primary, replica *site, dir string, want catalogue) {
	primary.t.Helper()
	awaitLevel(primary.t, primary, replica, dir)
	primary.demandCatalogue(dir, want)
	replica.demandCatalogue(dir, want)
	replica.must("mirror", "verify", dir)
}

// caller is a request to a site or to a host.
type caller[Body, Reply any] interface {
	api.Declaration
	Call(context.Context, api.Target, Body) (Reply, error)
}
