//go:build medium || long

package releases_test

import (
	"bytes"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// TestMirrorWithReleasedVersion mirrors between a site of the previous release and one of the
// program under test, whichever has the directory first: sites are never updated at one moment.
func TestMirrorWithReleasedVersion(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	old := harness.PreviousProgram(t)
	for name, c := range map[string]struct {
		east, west string // the binary of each; empty: that under test
		flags      []string
	}{
		"old source":          {east: old},
		"old follower":        {west: old},
		"old source, users":   {east: old, flags: []string{"--auth"}},
		"old follower, users": {west: old, flags: []string{"--auth"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := harness.NewSite(t, "east", c.flags...), harness.NewSite(t, "west", c.flags...)
			east.Binary, west.Binary = c.east, c.west
			for _, s := range []*harness.Site{east, west} {
				if c.flags != nil {
					s.Creds = filepath.Join(s.Data(), "operator.nk")
				}
				s.Launch()
			}
			east.AwaitReady(t)
			west.AwaitReady(t)
			harness.Peers(t, "vms", east, west)
			liveTogether(t, east, west)
		})
	}
}

// liveTogether takes a directory through all that mirroring does with it.
func liveTogether(t *testing.T, east, west *harness.Site) {
	t.Helper()
	const dir, image, size = "vms/prod", "vms/prod/a", 8 << 20
	east.CreateImage(image, "8MiB", "--object-size", "1MiB")
	l := harness.NewLoad(t, size, image)
	write := func(at *harness.Site) {
		w := l.Start(at)
		w.AwaitWrites(100)
		w.End()
	}
	write(east)
	west.Must("mirror", "add", dir) // a first sync
	harness.AwaitLevel(t, east, west, dir)
	write(east) // following
	harness.AwaitLevel(t, east, west, dir)
	l.DemandComplete(west)

	east.Must("mirror", "demote", dir) // in order
	west.Promote(dir)
	write(west)
	harness.AwaitLevel(t, west, east, dir)
	l.DemandComplete(east)

	east.Must("mirror", "promote", "--force", dir) // two primaries
	east.Put(image, 0, bytes.Repeat([]byte{0xea}, 64<<10))
	west.Put(image, 1<<20, bytes.Repeat([]byte{0x3e}, 64<<10))
	west.Must("mirror", "demote", dir)
	west.AwaitState(dir, "split_brain")
	west.Must("mirror", "resync", dir)
	harness.AwaitLevel(t, east, west, dir)
	harness.SameContent(t, east, west, image)
	write(east)
	harness.AwaitLevel(t, east, west, dir)
	harness.SameContent(t, east, west, image)
}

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
