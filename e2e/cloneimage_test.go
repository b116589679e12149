package e2e_test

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

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

const (
	templateDirectory = "vms/templates"
	templateImage     = templateDirectory + "/debian"
	templateSnapshot  = templateImage + "@v1"
)

// makeTemplate creates templateSnapshot at a site of one node, and returns its digest.
func (s *site) makeTemplate() [sha256.Size]byte {
	s.createImage(templateImage, "16MiB", "--object-size", "1MiB")
	return s.fillTemplate()
}

// fillTemplate gives templateSnapshot two layers, and the image other content.
func (s *site) fillTemplate() [sha256.Size]byte {
	s.put(templateImage, 0, filled(1, 3<<20))
	s.must("snap", "create", templateImage+"@v0")
	s.put(templateImage, 9<<20+100, filled(2, 70_000))
	s.must("snap", "create", templateSnapshot)
	s.put(templateImage, 0, filled(3, 8192))
	return s.digest(templateSnapshot)
}

func (s *site) demandDigest(want [sha256.Size]byte, images ...string) {
	s.t.Helper()
	for _, image := range images {
		if s.digest(image) != want {
			s.t.Fatalf("%s at %s differs from its snapshot", image, s.name)
		}
	}
}

// awaitImages waits until a directory has exactly these images.
func (s *site) awaitImages(dir string, want ...string) {
	s.t.Helper()
	await(s.t, waitTimeout, fmt.Sprintf("%s has the images %v", dir, want), func() error {
		images, err := try[[]api.Image](s, "image", "list", dir)
		var names []string
		for _, image := range images {
			names = append(names, image.Image)
		}
		return errors.Join(err, unless(slices.Equal(names, want), "it has %v", names))
	})
}

// beginSlowClone starts a clone of templateSnapshot, and returns the name of its temporary image.
func (s *site) beginSlowClone(image string) (temporary string) {
	s.t.Helper()
	s.must("clone", templateSnapshot, image, "--bandwidth", "1KiB")
	await(s.t, waitTimeout, "the clone has an image", func() error {
		images, err := try[[]api.Image](s, "image", "list", filepath.Dir(image))
		for _, i := range images {
			if contains(i.Name, image+".cloning-") {
				temporary = i.Name
			}
		}
		return errors.Join(err, unless(temporary != "", "there are %v", images))
	})
	return temporary
}

func TestCloneElsewhereFailsCleanly(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	s := startSite(t, "east")
	want := s.makeTemplate()
	s.must("dir", "create", "vms/web")
	demandFailure := func(why string) {
		t.Helper()
		if r := s.run("job", "wait", "vms/web/disk"); r.code == 0 || !contains(r.stderr, why) {
			t.Fatalf("the job has not failed with %q: %v", why, r)
		}
		s.awaitImages("vms/web")
	}

	// An image that its job cannot remove goes later.
	reader := s.dial(s.beginSlowClone("vms/web/disk"))
	s.must("job", "cancel", "vms/web/disk")
	hangUp(reader)
	s.awaitImages("vms/web")

	temporary := s.beginSlowClone("vms/web/disk")
	s.refused(3, "not_found", "snap", "create", "vms/web@meanwhile") // it has no other image
	s.must("snap", "create", temporary+"@meanwhile")
	s.kill()
	s.start()
	demandFailure("interrupted")
	s.must("clone", templateSnapshot, "vms/web/disk", "--wait")
	s.demandDigest(want, "vms/web/disk")
	s.mustUnused("image", "remove", "vms/web/disk")

	layers := &rotCopy{s, filepath.Join(s.data(), "replicas", string(s.directoryID(templateDirectory)), "layers")}
	layer := layers.awaitStored(300, filled(1, 4096))[0]

	// A directory that cannot be built is removed again. A file takes the folder's place, or the node would restore that.
	if err := errors.Join(os.Rename(layers.folder, layers.folder+".away"), os.WriteFile(layers.folder, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if r := s.run("clone", templateSnapshot, "vms/new/disk"); r.code == 0 || !contains(r.stderr, "vms/new cannot be built") {
		t.Fatal(r)
	}
	s.refused(3, "not_found", "dir", "info", "vms/new")
	if err := errors.Join(os.Remove(layers.folder), os.Rename(layers.folder+".away", layers.folder)); err != nil {
		t.Fatal(err)
	}

	layer.setData(300, filled(7, 4096))
	s.must("clone", templateSnapshot, "vms/web/disk")
	demandFailure("not repaired")

	s.beginSlowClone("vms/web/disk")
	s.must("snap", "remove", templateSnapshot)
	s.run("job", "limit", "vms/web/disk", "0") // it may have failed already
	demandFailure("was removed before it was read")
}

// A driver repeats its request until the image is there, several at once, and also when the snapshot is gone.
func TestCloneRequestCanBeRepeated(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	s := startSite(t, "east")
	want := s.makeTemplate()
	nc, err := nats.Connect(s.url(), nats.Timeout(waitTimeout))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	from, _ := events.ParseImage(templateSnapshot)
	request := func(image string, metadata map[string]string) (api.ClonedImage, error) {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		to, _ := events.ParseImage(image)
		return api.CloneImage.Call(ctx, api.ToSite(nc), api.CloneImageRequest{From: from, To: to, Metadata: metadata})
	}
	mine, images := map[string]string{"volume": "1"}, []string{"vms/group/a", "vms/group/b", templateDirectory + "/c"}
	await(t, waitTimeout, "the clones are ready", func() (pending error) {
		results := make(chan error)
		for _, image := range slices.Concat(images, images) {
			go func() {
				cloned, err := request(image, mine)
				if err != nil && fault.CodeOf(err) != fault.NotReady {
					t.Errorf("%s: %v", image, err)
				}
				results <- unless(cloned.Image != nil, "%s: %+v, %v", image, cloned, err)
			}()
		}
		for range 2 * len(images) {
			pending = errors.Join(pending, <-results)
		}
		return pending
	})
	s.awaitImages("vms/group", "a", "b")
	s.demandDigest(want, images...)
	if jobs := query[[]api.Job](s, "job", "list", "vms/group"); len(jobs) != 1 {
		t.Errorf("one image is shared and one is copied, but the jobs are %+v", jobs)
	}

	s.mustUnused("snap", "remove", templateSnapshot)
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
	for _, bad := range []map[string]string{{"": "v"}, {"k": string(filled('v', api.CloneMetadataBytesMax))}} {
		if _, err := request("vms/other/a", bad); fault.CodeOf(err) != fault.Usage {
			t.Errorf("bad metadata: %v", err)
		}
	}
}

// More clones than a directory queues operations all complete.
func TestManyClonesIntoOneDirectory(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := startSite(t, "east")
	s.createImage(templateImage, "1MiB")
	s.must("snap", "create", templateSnapshot)
	s.createImage("vms/group/a", "1MiB")
	nc, err := nats.Connect(s.url(), nats.Timeout(waitTimeout))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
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
	s.awaitImages("vms/group", want...)
}

// After a kill at any step, a clone into a new directory is whole, or was never begun.
func TestCloneElsewhereKilledAtEachStep(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := startSite(t, "east")
	want := s.makeTemplate()
	for _, at := range append(stepsOf("journal", "directory_created"), step{"built", api.PastClone.Subject()}) {
		image := "vms/" + at.name + "/disk"
		s.killWhen(at.subject, func(*nats.Msg) bool { return true }, "clone", templateSnapshot, image)
		s.jobs(templateDirectory) // the source is open again
		if r := s.run("clone", templateSnapshot, image); r.code != 0 && r.code != 4 {
			t.Fatal(r)
		}
		s.demandDigest(want, image)
		s.put(image, 100, filled(9, 300_000))
	}
	s.demandDigest(want, templateSnapshot)
}

// A shared clone gets its masters and survives its node. A copy goes on when its source's node dies, and the node that
// takes its own directory over removes it.
func TestCloneElsewhereInACluster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(templateImage, "16MiB", "--object-size", "1MiB")
	c.keepThrice(templateDirectory)
	first := c.owner(templateImage, c.nodes...)
	want := first.fillTemplate()
	first.must("clone", templateSnapshot, "vms/web/shared")
	c.keepThrice("vms/web")

	var elsewhere string
	for i := 0; elsewhere == ""; i++ {
		dir := fmt.Sprint("vms/other", i)
		if query[api.Directory](first, "dir", "create", dir).Node != first.node() {
			elsewhere = dir
		}
	}
	first.beginSlowClone("vms/web/unfinished")
	first.beginSlowClone(elsewhere + "/copied")
	first.kill()
	second := c.owner("vms/web/shared", c.but(first)...)
	second.demandDigest(want, "vms/web/shared")
	second.awaitImages("vms/web", "shared")
	second.must("job", "limit", elsewhere+"/copied", "0")
	second.must("job", "wait", elsewhere+"/copied")
	c.owner(elsewhere+"/copied", c.but(first)...).demandDigest(want, elsewhere+"/copied")
}

// Release 0.2.0 refuses to make such a clone, and mirrors one.
func TestCloneElsewhereAndTheSecondRelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := startSite(t, "east"), newSite(t, "west")
	west.binary = secondRelease.program(t)
	west.start()
	peers(t, "vms", east, west)
	want := east.makeTemplate()
	images := []string{"vms/web/shared", "vms/web/copied"}
	for _, image := range images {
		east.must("clone", templateSnapshot, image, "--wait")
	}
	west.must("mirror", "add", "vms/web")
	awaitLevel(t, east, west, "vms/web")
	west.demandDigest(want, images...)
	west.must("mirror", "add", templateDirectory)
	r := runCommand(t, nil, "--nats-url", west.url(), "clone", templateSnapshot, "vms/theirs/disk")
	if r.code == 0 || !contains(r.stderr, "upgrade") {
		t.Error(r)
	}
}

// TestTemplateNumbers clones a template of 100 GiB into new directories. The time depends on the number of objects that
// have data, and not on how much they have. So each of the 25,600 has one block in each of two layers.
//
//	TIDEMARK_NUMBERS=5 go test -run TestTemplateNumbers -v ./e2e
func TestTemplateNumbers(t *testing.T) {
	rounds := numbersRounds(t)
	s := startSite(t, "east")
	s.createImage(templateImage, "100GiB")
	conn, block := s.dial(templateImage), filled(1, 4096)
	for layer := range uint64(2) {
		for offset := layer * 8192; offset < 100<<30; offset += 4 << 20 {
			if err := conn.WriteAt(t.Context(), block, offset, false); err != nil {
				t.Fatal(err)
			}
		}
		s.must("snap", "create", fmt.Sprint(templateImage, "@v", layer))
	}
	settle(t, s, templateDirectory)
	var seconds []float64
	for round := range rounds {
		image, began := fmt.Sprintf("vms/machine%d/disk", round), time.Now()
		s.must("clone", templateSnapshot, image)
		s.put(image, 0, block)
		seconds = append(seconds, time.Since(began).Seconds())
	}
	t.Logf("seconds until the clone of a template has taken a write: %s, wanted under 2", ratios(seconds))
}
