//go:build medium || long

package jobs_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

const (
	templateDirectory = "vms/templates"
	templateImage     = templateDirectory + "/debian"
	templateSnapshot  = templateImage + "@v1"
)

// makeTemplate creates templateSnapshot at a site of one node, and returns its digest.
func makeTemplate(s *harness.Site) [sha256.Size]byte {
	s.CreateImage(templateImage, "16MiB", "--object-size", "1MiB")
	return fillTemplate(s)
}

// fillTemplate gives templateSnapshot two layers, and the image other content.
func fillTemplate(s *harness.Site) [sha256.Size]byte {
	s.Put(templateImage, 0, harness.Filled(1, 3<<20))
	s.Must("snap", "create", templateImage+"@v0")
	s.Put(templateImage, 9<<20+100, harness.Filled(2, 70_000))
	s.Must("snap", "create", templateSnapshot)
	s.Put(templateImage, 0, harness.Filled(3, 8192))
	return s.Digest(templateSnapshot)
}

func demandDigest(s *harness.Site, want [sha256.Size]byte, images ...string) {
	s.T.Helper()
	for _, image := range images {
		if s.Digest(image) != want {
			s.T.Fatalf("%s at %s differs from its snapshot", image, s.Name)
		}
	}
}

// awaitImages waits until a directory has exactly these images.
func awaitImages(s *harness.Site, dir string, want ...string) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, fmt.Sprintf("%s has the images %v", dir, want), func() error {
		images, err := harness.Try[[]api.Image](s, "image", "list", dir)
		var names []string
		for _, image := range images {
			names = append(names, image.Image)
		}
		return errors.Join(err, harness.Unless(slices.Equal(names, want), "it has %v", names))
	})
}

// beginSlowClone starts a clone of templateSnapshot, and returns the name of its temporary image.
func beginSlowClone(s *harness.Site, image string) (temporary string) {
	s.T.Helper()
	s.Must("clone", templateSnapshot, image, "--bandwidth", "1KiB")
	harness.Await(s.T, harness.WaitTimeout, "the clone has an image", func() error {
		images, err := harness.Try[[]api.Image](s, "image", "list", filepath.Dir(image))
		for _, i := range images {
			if harness.Contains(i.Name, image+".cloning-") {
				temporary = i.Name
			}
		}
		return errors.Join(err, harness.Unless(temporary != "", "there are %v", images))
	})
	return temporary
}

func TestCloneElsewhereFailsCleanly(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	want := makeTemplate(s)
	s.Must("dir", "create", "vms/web")
	demandFailure := func(why string) {
		t.Helper()
		if r := s.Run("job", "wait", "vms/web/disk"); r.Code == 0 || !harness.Contains(r.Stderr, why) {
			t.Fatalf("the job has not failed with %q: %v", why, r)
		}
		awaitImages(s, "vms/web")
	}

	// An image that its job cannot remove goes later.
	reader := s.Dial(beginSlowClone(s, "vms/web/disk"))
	s.Must("job", "cancel", "vms/web/disk")
	harness.HangUp(reader)
	awaitImages(s, "vms/web")

	temporary := beginSlowClone(s, "vms/web/disk")
	s.Refused(3, "not_found", "snap", "create", "vms/web@meanwhile") // it has no other image
	s.Must("snap", "create", temporary+"@meanwhile")
	s.Kill()
	s.Start()
	demandFailure("interrupted")
	s.Must("clone", templateSnapshot, "vms/web/disk", "--wait")
	demandDigest(s, want, "vms/web/disk")
	s.MustUnused("image", "remove", "vms/web/disk")

	layers := &harness.RotCopy{Site: s, Folder: filepath.Join(s.Data(), "replicas", string(s.DirectoryID(templateDirectory)), "layers")}
	layer := layers.AwaitStored(300, harness.Filled(1, 4096))[0]

	// A directory that cannot be built is removed again. A file takes the folder's place, or the node would restore that.
	if err := errors.Join(os.Rename(layers.Folder, layers.Folder+".away"), os.WriteFile(layers.Folder, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if r := s.Run("clone", templateSnapshot, "vms/new/disk"); r.Code == 0 || !harness.Contains(r.Stderr, "vms/new cannot be built") {
		t.Fatal(r)
	}
	s.Refused(3, "not_found", "dir", "info", "vms/new")
	if err := errors.Join(os.Remove(layers.Folder), os.Rename(layers.Folder+".away", layers.Folder)); err != nil {
		t.Fatal(err)
	}

	layer.SetData(300, harness.Filled(7, 4096))
	s.Must("clone", templateSnapshot, "vms/web/disk")
	demandFailure("not repaired")

	beginSlowClone(s, "vms/web/disk")
	s.Must("snap", "remove", templateSnapshot)
	s.Run("job", "limit", "vms/web/disk", "0") // it may have failed already
	demandFailure("was removed before it was read")
}

// A driver repeats its request until the image is there, several at once, and also when the snapshot is gone.
func TestCloneRequestCanBeRepeated(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	want := makeTemplate(s)
	nc, err := nats.Connect(s.URL(), nats.Timeout(harness.WaitTimeout))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	from, _ := events.ParseImage(templateSnapshot)
	request := func(image string, metadata map[string]string) (api.ClonedImage, error) {
		ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
		defer cancel()
		to, _ := events.ParseImage(image)
		return api.CloneImage.Call(ctx, api.ToSite(nc), api.CloneImageRequest{From: from, To: to, Metadata: metadata})
	}
	mine, images := map[string]string{"volume": "1"}, []string{"vms/group/a", "vms/group/b", templateDirectory + "/c"}
	harness.Await(t, harness.WaitTimeout, "the clones are ready", func() (pending error) {
		results := make(chan error)
		for _, image := range slices.Concat(images, images) {
			go func() {
				cloned, err := request(image, mine)
				if err != nil && fault.CodeOf(err) != fault.NotReady {
					t.Errorf("%s: %v", image, err)
				}
				results <- harness.Unless(cloned.Image != nil, "%s: %+v, %v", image, cloned, err)
			}()
		}
		for range 2 * len(images) {
			pending = errors.Join(pending, <-results)
		}
		return pending
	})
	awaitImages(s, "vms/group", "a", "b")
	demandDigest(s, want, images...)
	if jobs := harness.Query[[]api.Job](s, "job", "list", "vms/group"); len(jobs) != 1 {
		t.Errorf("one image is shared and one is copied, but the jobs are %+v", jobs)
	}

	s.MustUnused("snap", "remove", templateSnapshot)
	for _, image := range images {
		if cloned, err := request(image, mine); err != nil || cloned.Image == nil {
			t.Errorf("%s without its snapshot: %+v, %v", image, cloned, err)
		}
		for _, other := range []map[string]string{nil, {"volume": "2"}} {
			if _, err := request(image, other); fault.CodeOf(err) != fault.Exists {
				t.Errorf("%s with the metadata %v: %v", image, other, err)
			}
		}
	}
	for _, bad := range []map[string]string{{"": "v"}, {"k": string(harness.Filled('v', api.CloneMetadataBytesMax))}} {
		if _, err := request("vms/other/a", bad); fault.CodeOf(err) != fault.Usage {
			t.Errorf("bad metadata: %v", err)
		}
	}
}

// More clones than a directory queues operations all complete.
func TestManyClonesIntoOneDirectory(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.CreateImage(templateImage, "1MiB")
	s.Must("snap", "create", templateSnapshot)
	s.CreateImage("vms/group/a", "1MiB")
	nc, err := nats.Connect(s.URL(), nats.Timeout(harness.WaitTimeout))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	from, _ := events.ParseImage(templateSnapshot)
	metadata := map[string]string{"a": "1", "b": "2", "c": "3", "d": "4", "e": "5", "f": "6"}
	want := []string{"a"}
	var requests errgroup.Group
	requests.SetLimit(32)
	for i := range 150 {
		to, _ := events.ParseImage(fmt.Sprintf("vms/group/disk%03d", i))
		want = append(want, to.Image)
		requests.Go(func() error {
			return api.CloneImage.Do(ctx, api.ToSite(nc), api.CloneImageRequest{From: from, To: to, Metadata: metadata})
		})
	}
	if err := requests.Wait(); err != nil {
		t.Fatal(err)
	}
	awaitImages(s, "vms/group", want...)
}

// After a kill at any step, a clone into a new directory is whole, or was never begun.
func TestCloneElsewhereKilledAtEachStep(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	want := makeTemplate(s)
	for _, at := range append(harness.StepsOf("journal", "directory_created"), harness.Step{Name: "built", Subject: api.PastClone.Subject()}) {
		image := "vms/" + at.Name + "/disk"
		killWhen(s, at.Subject, func(*nats.Msg) bool { return true }, "clone", templateSnapshot, image)
		s.Jobs(templateDirectory) // the source is open again
		if r := s.Run("clone", templateSnapshot, image); r.Code != 0 && r.Code != 4 {
			t.Fatal(r)
		}
		demandDigest(s, want, image)
		s.Put(image, 100, harness.Filled(9, 300_000))
	}
	demandDigest(s, want, templateSnapshot)
}

// TestTemplateNumbers clones a template of 100 GiB into new directories. The time depends on the number of objects that
// have data, and not on how much they have. So each of the 25,600 has one block in each of two layers.
//
//	TIDEMARK_NUMBERS=5 go test -tags medium -run TestTemplateNumbers -v ./e2e/jobs
func TestTemplateNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	s := harness.StartSite(t, "east")
	s.CreateImage(templateImage, "100GiB")
	conn, block := s.Dial(templateImage), harness.Filled(1, 4096)
	for layer := range uint64(2) {
		for offset := layer * 8192; offset < 100<<30; offset += 4 << 20 {
			if err := conn.WriteAt(t.Context(), block, offset, false); err != nil {
				t.Fatal(err)
			}
		}
		s.Must("snap", "create", fmt.Sprint(templateImage, "@v", layer))
	}
	harness.Settle(t, s, templateDirectory)
	var seconds []float64
	for round := range rounds {
		image, began := fmt.Sprintf("vms/machine%d/disk", round), time.Now()
		s.Must("clone", templateSnapshot, image)
		s.Put(image, 0, block)
		seconds = append(seconds, time.Since(began).Seconds())
	}
	t.Logf("seconds until the clone of a template has taken a write: %s, wanted under 2", harness.Ratios(seconds))
}
