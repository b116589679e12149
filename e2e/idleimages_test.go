package e2e_test

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// idleImages fills numbersDir with images of which one block each is written, and returns their names.
func (s *site) idleImages(count int) (images []string) {
	s.t.Helper()
	s.ensurePool("vms")
	s.must("dir", "create", numbersDir)
	id := s.directoryID(numbersDir)
	for i := range count {
		image := numbersDir + "/" + inquire(s, id, api.ImageCreate, api.ImageCreateRequest{Image: fmt.Sprint("i", i), Size: 1 << 30}).Image
		s.put(image, 0, incompressible(numbersBlock))
		images = append(images, image)
	}
	return images
}

func (s *site) layerFiles() int {
	files, _ := filepath.Glob(filepath.Join(s.data(), "replicas", "*", "layers", "*")) // the pattern is valid
	return len(files)
}

// A release before 0.3.0 lists no empty layers, and asks for the objects of each.
func TestEmptyLayersAreMirroredWithAReleasedVersion(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachRelease(t, func(t *testing.T, old string) {
		current, older := mixedPair(t, old)
		for dir, sites := range map[string][2]*site{"vms/out": {current, older}, "vms/in": {older, current}} {
			source, follower, written, idle := sites[0], sites[1], dir+"/written", dir+"/idle"
			source.createImage(written, "1MiB")
			source.createImage(idle, "1MiB")
			source.must("snap", "create", written+"@before")
			source.put(written, 0, incompressible(numbersBlock))
			source.must("snap", "create", written+"@after")
			follower.must("mirror", "add", dir)
			awaitLevel(t, source, follower, dir)
			current.awaitLayers(dir, 1)
			source.put(idle, 100, []byte("its first write"))
			awaitLevel(t, source, follower, dir)
			sameContent(t, source, follower, written, written+"@before", written+"@after", idle)
		}
	})
}

// TestIdleImagesNumbers measures what 64 marks of idle images cost, with release 0.2.0 and with this version. Runs only
// with TIDEMARK_NUMBERS, which is the number of images.
func TestIdleImagesNumbers(t *testing.T) {
	count := numbersRounds(t)
	t.Run("released", func(t *testing.T) { measureIdleImages(t, secondRelease.program(t), count) })
	t.Run("current", func(t *testing.T) { measureIdleImages(t, tidemark, count) })
}

func measureIdleImages(t *testing.T, binary string, count int) {
	timed := func(what string, do func()) {
		began := time.Now()
		do()
		t.Logf("%s: %s", what, seconds(began))
	}
	east, west := newSite(t, "east"), newSite(t, "west")
	for _, s := range []*site{east, west} {
		s.binary = binary
		s.start()
	}
	peers(t, "vms", east, west)
	images := east.idleImages(count)
	timed("64 marks", func() {
		for i := range 64 {
			east.must("mark", numbersDir, fmt.Sprint("m", i))
		}
		settle(t, east, numbersDir)
	})
	timed("first sync", func() {
		west.must("mirror", "add", numbersDir)
		awaitLevelWithin(t, east, west, 20*waitTimeout)
	})
	t.Logf("files of layers: %d at the primary, %d at the replica", east.layerFiles(), west.layerFiles())
	sameContent(t, east, west, images[0], images[len(images)-1])
	if binary != tidemark { // only the first sync is compared
		return
	}
	timed("resync", func() {
		west.must("mirror", "resync", numbersDir)
		await(t, 20*waitTimeout, "the resync", func() error { return unless(len(west.lifecycle("resync_ended")) > 0, "it runs") })
		awaitLevel(t, east, west, numbersDir)
	})
	timed("verification", func() { west.must("mirror", "verify", numbersDir) })
	timed("scrub", func() { east.scrubFinds(numbersDir, 0) })
	timed("clone of the directory", func() { east.must("clone", numbersDir, "--at", "m63", "vms/clone") })
	east.must("dir", "remove", "vms/clone", "--force")
	west.terminate()
	east.terminate()
	timed("start until the first write", func() {
		east.start()
		east.put(images[0], 0, []byte{1})
	})
}
