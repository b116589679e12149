package e2e_test

import (
	"testing"

	"tidemark/internal/harness/sitetest"
)

// followedWithSnapshots gives a primary an image with snapshots, and returns what its replica has received by journal.
func followedWithSnapshots(t *testing.T, primary, replica *site, dir string) (content []byte) {
	t.Helper()
	image, content := dir+"/disk", incompressible(64<<10)
	primary.createImage(image, "4MiB", "--object-size", "1MiB")
	replica.must("mirror", "add", dir)
	awaitLevel(t, primary, replica, dir)
	primary.put(image, 0, content)
	primary.must("snap", "create", image+"@a")
	primary.must("snap", "create", image+"@b")
	primary.put(image, 2<<20, filled(7, 4<<10))
	awaitLevel(t, primary, replica, dir)
	replica.must("mirror", "verify", dir)
	return content
}

// An early release has no checksums. Its blocks repair those whose checksums they pass, and never replace a good one.
func TestVerifyAgainstARelease(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachEarlyRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/disk"
		replica, source := mixedPair(t, old)
		content := followedWithSnapshots(t, source, replica, dir)
		want := source.digest(image)

		replica.spoilStored(content[:4<<10])
		if found := replica.run("mirror", "verify", dir); found.code != 1 || !contains(found.stdout, "this replica") {
			t.Fatal(found)
		}
		replica.must("mirror", "verify", "--repair", dir)
		replica.must("mirror", "verify", dir)

		source.spoilStored(content[:4<<10])
		if found := replica.run("mirror", "verify", "--repair", dir, "-o", "json"); found.code != 1 || !contains(found.stdout, `"damaged": "source"`) {
			t.Error(found)
		}
		if replica.digest(image) != want {
			t.Error("the replica has taken the source's damage")
		}
	})
}

// An early release repairs its copy from good blocks, and is given no bad one.
func TestReleaseVerifiesAgainstChecksums(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	eachEarlyRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/disk"
		source, replica := mixedPair(t, old)
		content := followedWithSnapshots(t, source, replica, dir)
		want := source.digest(image)

		replica.spoilStored(content[:4<<10])
		replica.must("mirror", "verify", "--repair", dir)
		source.spoilStored(content[:4<<10])
		if found := replica.run("mirror", "verify", "--repair", dir); found.code != 1 || !contains(found.stderr, "blocks are bad") {
			t.Error(found)
		}
		if replica.digest(image) != want {
			t.Error("the replica is not intact")
		}
	})
}
