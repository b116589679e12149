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
	"tidemark/internal/api"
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

// inquire asks a directory's holder over NATS.
func inquire[T any](t testing.TB, nc *nats.Conn, id events.DirectoryID, request string, body any) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	reply, err := api.Call[T](ctx, nc, api.HolderSubject(id, request), body)
	if err != nil {
		t.Fatalf("%s: %v", request, err)
	}
	return reply
}

// catalogueOver is catalogueOf without a process for each question, for images that have one name.
func catalogueOver(nc *nats.Conn, s *site, id events.DirectoryID) catalogue {
	s.t.Helper()
	out := catalogue{}
	for _, image := range inquire[[]api.Image](s.t, nc, id, api.ImageList, api.Nothing{}) {
		out[image.Image] = imageState{
			Names: image.Names, Parent: image.Parent, Content: contentOf(s, image.Name), Snaps: map[string]snapState{},
			Metadata: inquire[map[string]string](s.t, nc, id, api.MetadataList, api.ImageRequest{Image: image.Image}),
		}
	}
	for _, snap := range inquire[[]api.Snapshot](s.t, nc, id, api.SnapList, api.ImageRequest{}) {
		out[snap.Image].Snaps[snap.Snapshot] = snapState{contentOf(s, snap.Name), snap.Protected}
	}
	return out
}

// demandCatalogue fails the test unless a directory holds exactly this.
func (s *site) demandCatalogue(dir string, want catalogue) {
	s.t.Helper()
	if difference := want.difference(catalogueOf(s, dir)); difference != "" {
		s.t.Fatalf("%s at %s (-must +is): %.3000s", dir, s.name, difference)
	}
}

// job returns the newest job of an image or a directory.
func (s *site) job(name string) api.Job {
	s.t.Helper()
	return query[api.Job](s, "job", "info", name)
}

// awaitJobIn waits until the newest job of an image or a directory is in one of some states.
func (s *site) awaitJobIn(name string, states ...events.JobState) (job api.Job) {
	s.t.Helper()
	await(s.t, patience, fmt.Sprintf("the job of %s at %s is %v", name, s.name, states), func() (err error) {
		if job, err = try[api.Job](s, "job", "info", name); err != nil {
			return err
		}
		return unless(slices.Contains(states, job.State), "%+v", job)
	})
	return job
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
		case e.Pool+e.Path != dir, contains(e.Detail, "sync"), contains(e.Detail, "verify"): // those are a copy's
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
	await(t, patience, "each event of the job in "+dir+" is told once", func() error {
		var told []string
		for _, s := range sites {
			told = append(told, s.jobEvents(dir)...)
		}
		return unless(slices.Equal(told, want), "told were %q, want %q", told, want)
	})
}

// awaitLayers waits until a site's copy of a directory has so many layer files, and nothing half made is beside it.
func (s *site) awaitLayers(dir string, n int) {
	s.t.Helper()
	folder := filepath.Join(s.data(), "replicas", s.idOf(dir))
	await(s.t, patience, fmt.Sprintf("%s at %s has %d layers", dir, s.name, n), func() error {
		files, err := filepath.Glob(folder + "*/layers/*")
		if err != nil {
			return err
		}
		return unless(len(files) == n, "it has %q", files)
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
