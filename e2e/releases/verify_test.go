//go:build medium || long

package releases_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// followedWithSnapshots gives a primary an image with snapshots, and returns what its replica has received by journal.
func followedWithSnapshots(t *testing.T, primary, replica *harness.Site, dir string) (content []byte) {
	t.Helper()
	image, content := dir+"/disk", harness.Incompressible(64<<10)
	primary.CreateImage(image, "4MiB", "--object-size", "1MiB")
	replica.Must("mirror", "add", dir)
	harness.AwaitLevel(t, primary, replica, dir)
	primary.Put(image, 0, content)
	primary.Must("snap", "create", image+"@a")
	primary.Must("snap", "create", image+"@b")
	primary.Put(image, 2<<20, harness.Filled(7, 4<<10))
	harness.AwaitLevel(t, primary, replica, dir)
	replica.Must("mirror", "verify", dir)
	return content
}

// An early release has no checksums. Its blocks repair those whose checksums they pass, and never replace a good one.
func TestVerifyAgainstARelease(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.EachEarlyRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/disk"
		replica, source := harness.MixedPair(t, old)
		content := followedWithSnapshots(t, source, replica, dir)
		want := source.Digest(image)

		replica.SpoilStored(content[:4<<10])
		if found := replica.Run("mirror", "verify", dir); found.Code != 1 || !harness.Contains(found.Stdout, "this replica") {
			t.Fatal(found)
		}
		replica.Must("mirror", "verify", "--repair", dir)
		replica.Must("mirror", "verify", dir)

		source.SpoilStored(content[:4<<10])
		if found := replica.Run("mirror", "verify", "--repair", dir, "-o", "json"); found.Code != 1 || !harness.Contains(found.Stdout, `"damaged": "source"`) {
			t.Error(found)
		}
		if replica.Digest(image) != want {
			t.Error("the replica has taken the source's damage")
		}
	})
}

// An early release repairs its copy from good blocks, and is given no bad one.
func TestReleaseVerifiesAgainstChecksums(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.EachEarlyRelease(t, func(t *testing.T, old string) {
		const dir, image = "vms/prod", "vms/prod/disk"
		source, replica := harness.MixedPair(t, old)
		content := followedWithSnapshots(t, source, replica, dir)
		want := source.Digest(image)

		replica.SpoilStored(content[:4<<10])
		replica.Must("mirror", "verify", "--repair", dir)
		source.SpoilStored(content[:4<<10])
		if found := replica.Run("mirror", "verify", "--repair", dir); found.Code != 1 || !harness.Contains(found.Stderr, "blocks are bad") {
			t.Error(found)
		}
		if replica.Digest(image) != want {
			t.Error("the replica is not intact")
		}
	})
}
