package harness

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

// In returns the site as it runs now, for a subtest to fail by.
func (s *Site) In(t *testing.T) *Site {
	copied := *s
	copied.T = t
	return &copied
}

// Begin starts a command that the test may kill, and does not wait for it.
func (s *Site) Begin(args ...string) *Process {
	s.T.Helper()
	return StartProcess(s.T, args[0], filepath.Join(s.Dir, "commands.log"), append([]string{s.Program(), "--nats-url", s.URL()}, args...)...)
}

// Inquire asks a site over NATS, which is far cheaper than a command, until it answers.
func Inquire[Body, T any](s *Site, id events.DirectoryID, request api.HostRequest[Body, T], body Body) (reply T) {
	s.T.Helper()
	options := []nats.Option{nats.Timeout(WaitTimeout)}
	if s.CA != "" { // it requires keys too
		key, err := keys.Load(s.Creds)
		if err != nil {
			s.T.Fatal(err)
		}
		options = append(append(options, key.Options()...), nats.RootCAs(s.CA))
	}
	Await(s.T, WaitTimeout, request.String()+" at "+s.Name, func() error {
		nc, err := nats.Connect(s.URL(), options...)
		if err != nil {
			return err
		}
		defer nc.Close()
		ctx, cancel := context.WithTimeout(s.T.Context(), WaitTimeout)
		defer cancel()
		reply, err = request.Call(ctx, api.ToHost(nc, id), body)
		return err
	})
	return reply
}

func (s *Site) DirectoryID(dir string) events.DirectoryID {
	s.T.Helper()
	pool, path, _ := strings.Cut(dir, "/")
	return Inquire(s, "", api.HostRequest[events.DirectoryName, api.Directory](api.DirectoryResolve), events.DirectoryName{Pool: pool, Path: "/" + path}).ID
}

// Catalogue is CatalogueOf without a process for each question, for images that have one name.
func (s *Site) Catalogue(dir string) Catalogue {
	s.T.Helper()
	id, out := s.DirectoryID(dir), Catalogue{}
	for _, image := range Inquire(s, id, api.ImageList, api.Nothing{}) {
		out[image.Image] = ImageState{
			Names: image.Names, Parent: image.Parent, Content: ContentOf(s, image.Name), Snaps: map[string]SnapState{},
			Metadata: Inquire(s, id, api.MetadataList, api.ImageRequest{Image: image.Image}),
		}
	}
	for _, snap := range Inquire(s, id, api.SnapList, api.ImageRequest{}) {
		out[snap.Image].Snaps[snap.Snapshot] = SnapState{ContentOf(s, snap.Name), snap.Protected}
	}
	return out
}

// Jobs lists the jobs of a directory's journal.
func (s *Site) Jobs(dir string) []api.Job {
	s.T.Helper()
	all := Inquire(s, s.DirectoryID(dir), api.JobList, api.ImageRequest{})
	return slices.DeleteFunc(all, func(job api.Job) bool { return ofACopy(string(job.Type)) })
}

// ofACopy reports whether a text names a first sync, a resync or a verification.
func ofACopy(text string) bool { return Contains(text, "sync") || Contains(text, "verify") }

// DemandCatalogue fails the test unless a directory holds exactly this.
func (s *Site) DemandCatalogue(dir string, want Catalogue) {
	s.T.Helper()
	if difference := want.Difference(s.Catalogue(dir)); difference != "" {
		s.T.Fatalf("%s at %s (-must +is): %.3000s", dir, s.Name, difference)
	}
}

// AwaitJob waits until the one job of a directory is as wanted.
func (s *Site) AwaitJob(dir, what string, ok func(api.Job) bool) api.Job {
	s.T.Helper()
	var jobs []api.Job
	Await(s.T, WaitTimeout, "the job of "+dir+" at "+s.Name+" "+what, func() error {
		jobs = s.Jobs(dir)
		return Unless(len(jobs) == 1 && ok(jobs[0]), "%+v", jobs)
	})
	return jobs[0]
}

// jobEvents returns what listeners were told of the jobs in a directory's journal: job_created, job_ready, and for
// job_ended the ending.
func (s *Site) jobEvents(dir string) (told []string) {
	s.T.Helper()
	for line := range strings.Lines(s.Must("events", "--stream", "LIFECYCLE")) {
		var m struct {
			Event struct{ Pool, Path, What, Detail string }
		}
		if err := json.Unmarshal([]byte(line), &m); err != nil {
			s.T.Fatalf("%v in %s", err, line)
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

// AwaitJobEvents waits until the sites together have told exactly this of the jobs in a directory.
func AwaitJobEvents(dir string, want []string, sites ...*Site) {
	t := sites[0].T
	t.Helper()
	Await(t, WaitTimeout, "each event of the job in "+dir+" is told once", func() error {
		var told []string
		for _, s := range sites {
			told = append(told, s.jobEvents(dir)...)
		}
		return Unless(slices.Equal(told, want), "told were %q, want %q", told, want)
	})
}

// AwaitLayers waits until a site's copy of a directory has so many written layers, each with its file of data and
// of checksums, and nothing half made is beside it.
func (s *Site) AwaitLayers(dir string, n int) {
	s.T.Helper()
	folder := filepath.Join(s.Data(), "replicas", string(s.DirectoryID(dir)))
	Await(s.T, WaitTimeout, fmt.Sprintf("%s at %s has %d layers", dir, s.Name, n), func() error {
		files, err := filepath.Glob(folder + "*/layers/*")
		if err != nil {
			return err
		}
		return Unless(len(files) == 2*n, "it has %q", files)
	})
}

// DemandSame fails the test unless a replica comes to hold what its primary does, and this, by its own comparison too.
func DemandSame(primary, replica *Site, dir string, want Catalogue) {
	primary.T.Helper()
	AwaitLevel(primary.T, primary, replica, dir)
	primary.DemandCatalogue(dir, want)
	replica.DemandCatalogue(dir, want)
	replica.Must("mirror", "verify", dir)
}
