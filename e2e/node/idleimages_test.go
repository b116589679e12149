//go:build medium || long

package node_test

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// idleImages fills NumbersDir with images of which one block each is written, and returns their names.
func idleImages(s *harness.Site, count int) (images []string) {
	s.T.Helper()
	s.EnsurePool("vms")
	s.Must("dir", "create", harness.NumbersDir)
	id := s.DirectoryID(harness.NumbersDir)
	for i := range count {
		image := harness.NumbersDir + "/" + harness.Inquire(s, id, api.ImageCreate, api.ImageCreateRequest{Image: fmt.Sprint("i", i), Size: 1 << 30}).Image
		s.Put(image, 0, harness.Incompressible(harness.NumbersBlock))
		images = append(images, image)
	}
	return images
}

func layerFiles(s *harness.Site) int {
	files, _ := filepath.Glob(filepath.Join(s.Data(), "replicas", "*", "layers", "*")) // the pattern is valid
	return len(files)
}

func TestEmptyLayersAreMirroredWithAReleasedVersion(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	current, older := harness.MixedPair(t)
	for dir, sites := range map[string][2]*harness.Site{"vms/out": {current, older}, "vms/in": {older, current}} {
		source, follower, written, idle := sites[0], sites[1], dir+"/written", dir+"/idle"
		source.CreateImage(written, "1MiB")
		source.CreateImage(idle, "1MiB")
		source.Must("snap", "create", written+"@before")
		source.Put(written, 0, harness.Incompressible(harness.NumbersBlock))
		source.Must("snap", "create", written+"@after")
		follower.Must("mirror", "add", dir)
		harness.AwaitLevel(t, source, follower, dir)
		current.AwaitLayers(dir, 1)
		source.Put(idle, 100, []byte("its first write"))
		harness.AwaitLevel(t, source, follower, dir)
		harness.SameContent(t, source, follower, written, written+"@before", written+"@after", idle)
	}
}

// TestIdleImagesNumbers measures what 64 marks of idle images cost, with the previous release and with this version. Runs only
// with TIDEMARK_NUMBERS, which is the number of images.
func TestIdleImagesNumbers(t *testing.T) {
	count := harness.NumbersRounds(t)
	t.Run("released", func(t *testing.T) { measureIdleImages(t, harness.PreviousProgram(t), count) })
	t.Run("current", func(t *testing.T) { measureIdleImages(t, harness.Program, count) })
}

func measureIdleImages(t *testing.T, binary string, count int) {
	timed := func(what string, do func()) {
		began := time.Now()
		do()
		t.Logf("%s: %s", what, harness.Seconds(began))
	}
	east, west := harness.NewSite(t, "east"), harness.NewSite(t, "west")
	for _, s := range []*harness.Site{east, west} {
		s.Binary = binary
		s.Start()
	}
	harness.Peers(t, "vms", east, west)
	images := idleImages(east, count)
	timed("64 marks", func() {
		for i := range 64 {
			east.Must("mark", harness.NumbersDir, fmt.Sprint("m", i))
		}
		harness.Settle(t, east, harness.NumbersDir)
	})
	timed("first sync", func() {
		west.Must("mirror", "add", harness.NumbersDir)
		harness.AwaitLevelWithin(t, east, west, 20*harness.WaitTimeout)
	})
	t.Logf("files of layers: %d at the primary, %d at the replica", layerFiles(east), layerFiles(west))
	harness.SameContent(t, east, west, images[0], images[len(images)-1])
	if binary != harness.Program { // only the first sync is compared
		return
	}
	timed("resync", func() {
		west.Must("mirror", "resync", harness.NumbersDir)
		harness.Await(t, 20*harness.WaitTimeout, "the resync", func() error { return harness.Unless(len(west.Lifecycle("resync_ended")) > 0, "it runs") })
		harness.AwaitLevel(t, east, west, harness.NumbersDir)
	})
	timed("verification", func() { west.Must("mirror", "verify", harness.NumbersDir) })
	timed("scrub", func() { east.ScrubFinds(harness.NumbersDir, 0) })
	timed("clone of the directory", func() { east.Must("clone", harness.NumbersDir, "--at", "m63", "vms/clone") })
	east.Must("dir", "remove", "vms/clone", "--force")
	west.Terminate()
	east.Terminate()
	timed("start until the first write", func() {
		east.Start()
		east.Put(images[0], 0, []byte{1})
	})
}
