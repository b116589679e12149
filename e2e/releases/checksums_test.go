//go:build medium || long

package releases_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// No journal and no scrub ever visits a conflict image, so it stays as the release has left it.
func TestConflictImageOfAReleaseStaysReadable(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const dir, image = "vms/prod", "vms/prod/a"
	east, west := harness.MixedPair(t)
	east.CreateImage(image, "1MiB")
	east.Put(image, 0, harness.Incompressible(64<<10))
	west.Must("mirror", "add", dir)
	harness.AwaitLevel(t, east, west, dir)
	west.Must("mirror", "promote", "--force", dir)
	west.Put(image, 100, []byte("refused"))
	want := west.Digest(image)
	west.MustUnused("mirror", "demote", dir)
	west.Must("mirror", "resync", "--keep-refused", dir)
	harness.AwaitLevel(t, east, west, dir)
	west.Terminate()
	west.Binary = harness.Program
	west.Start()
	harness.AwaitLevel(t, east, west, dir)
	images := harness.Query[[]api.Image](west, "image", "list", dir)
	if len(images) != 2 || west.Digest(images[1].Name) != want {
		t.Errorf("the refused writes are not among %+v", images)
	}
}

func TestReleaseRepairsAndVerifiesItsPeer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	current, older := harness.MixedPair(t)
	content := harness.Incompressible(128 << 10)
	for i, roles := range [][2]*harness.Site{{current, older}, {older, current}} {
		primary, replica := roles[0], roles[1]
		dir := "vms/" + primary.Name
		image, written := dir+"/disk", content[i*64<<10:][:64<<10]
		primary.CreateImage(image, "1MiB")
		primary.Put(image, 0, written)
		replica.Must("mirror", "add", dir)
		harness.AwaitLevel(t, primary, replica, dir)
		replica.Must("mirror", "verify", dir)
		current.ScrubFinds(dir, 0)

		current.Terminate()
		current.SpoilStored(written[8<<10 : 12<<10])
		current.Start()
		harness.AwaitLevel(t, primary, replica, dir)
		current.ScrubFinds(dir, 1)
		harness.SameContent(t, primary, replica, image)
		replica.Must("mirror", "verify", dir)
	}
}
