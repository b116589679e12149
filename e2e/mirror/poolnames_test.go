//go:build medium || long

package mirror_test

import (
	"cmp"
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// importing creates a pool, and returns the command by which it follows the pool vms of a site.
func importing(s *harness.Site, pool string, from *harness.Site, flags ...string) []string {
	s.T.Helper()
	s.Run("pool", "create", pool) // it may be there
	token := filepath.Join(s.Dir, "token")
	if err := os.WriteFile(token, []byte(from.Must("mirror", "peer", "create-token", "vms")), 0o600); err != nil {
		s.T.Fatal(err)
	}
	return append([]string{"mirror", "peer", "import-token", pool, "--token-file", token, "--remote-pool", "vms"}, flags...)
}

// demandFollowing writes to the image a of a directory, and returns when that has arrived in one of another name.
func demandFollowing(t *testing.T, source *harness.Site, from string, follower *harness.Site, to string) {
	t.Helper()
	source.Put(from+"/a", 0, []byte(rand.Text()))
	harness.Await(t, harness.WaitTimeout, to+" is level with "+from, func() error {
		state, err := follower.MirrorNow(to)
		level := state.State == "replaying" && state.Position == source.Mirror(from).Position
		return cmp.Or(err, harness.Unless(level && state.Unheard == 0 && state.Primary == source.Name, "%+v", state))
	})
	if source.Digest(from+"/a") != follower.Digest(to+"/a") {
		t.Fatalf("%s does not hold what %s does", to, from)
	}
}

// awaitWithout returns when what a command prints lacks a text.
func awaitWithout(s *harness.Site, text string, args ...string) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, "no "+text+" at "+s.Name, func() error {
		out := s.Must(append([]string{"-o", "json"}, args...)...)
		return harness.Unless(!harness.Contains(out, text), "%s", out)
	})
}

func startWithUsers(t *testing.T, name string) *harness.Site {
	t.Helper()
	s := harness.NewSite(t, name, "--auth")
	s.Creds = filepath.Join(s.Data(), "operator.nk")
	s.Start()
	return s
}

// TestPoolOfAnotherName takes two pools through all that peers do, beside a pool that only has the same name.
func TestPoolOfAnotherName(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := startWithUsers(t, "east"), startWithUsers(t, "west")
	for _, s := range []*harness.Site{east, west} {
		s.Must("pool", "create", "vms")
		s.CreateImage("vms/prod/a", "1MiB")
	}
	west.Must(importing(west, "backup", east)...)
	west.Refused(4, "exists", importing(west, "second", east)...)
	west.Must("mirror", "add", "backup", "--all")
	demandFollowing(t, east, "vms/prod", west, "backup/prod")
	west.Must("mirror", "verify", "backup/prod")

	west.Refused(5, "busy", "mirror", "promote", "backup/prod")
	east.Must("mirror", "demote", "vms/prod")
	west.Promote("backup/prod")
	demandFollowing(t, west, "backup/prod", east, "vms/prod")

	east.Must("mirror", "promote", "--force", "vms/prod")
	east.Put("vms/prod/a", 0, []byte("east"))
	west.Put("backup/prod/a", 0, []byte("west"))
	harness.Obey(t, "export TIDEMARK_CREDS="+west.Creds+"; "+choice(t, east, "vms/prod", "east"))
	demandFollowing(t, east, "vms/prod", west, "backup/prod")
	if own := west.Mirror("vms/prod"); own.Role != "master" || west.Allocated("vms/prod/a") != 0 {
		t.Errorf("west's own pool of that name was touched: %+v", own)
	}

	west.Must("mirror", "peer", "remove", "backup", "east")
	awaitWithout(east, "west", "mirror", "peer", "list", "vms")
}

// TestCopyInTheSameSite has a pool follow another of its site: first at the owner's node, then at another one.
func TestCopyInTheSameSite(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east := startWithUsers(t, "east")
	east.Must("pool", "create", "vms")
	east.CreateImage("vms/prod/a", "1MiB")
	east.Must(importing(east, "copy", east)...)
	east.Must("mirror", "add", "copy", "--all")
	follows := func() { t.Helper(); demandFollowing(t, east, "vms/prod", east, "copy/prod") }
	follows()
	east.Must("mirror", "verify", "copy/prod")
	east.Refused(5, "busy", "mirror", "peer", "create-token", "copy")
	east.Refused(5, "busy", "dir", "create", "copy/own")

	east.Must("journal", "disconnect", "vms/prod", "--client", "east:copy.east-1")
	harness.Obey(t, "export TIDEMARK_CREDS="+east.Creds+"; "+harness.Named(east.AwaitState("copy/prod", "disconnected").Error)[0])
	follows()

	east.Terminate() // by its last tag the copy looks like a primary
	lost, _ := filepath.Glob(filepath.Join(east.Data(), "nats", "jetstream", "*", "streams", "DIRECTORIES"))
	if len(lost) != 1 || os.RemoveAll(lost[0]) != nil {
		t.Fatalf("the stream is not removed: %v", lost)
	}
	if r := harness.RunCommand(t, nil, "mend", "--data", east.Data(), "--yes"); r.Code != 0 {
		t.Fatal(r)
	}
	east.Start()
	follows()

	east.Must("mirror", "placement", "--throttle", "0s")
	other := *east
	other.Socket += "-2"
	east.ServeAt(east.Data()+"-2", "second", "--node", "east-2", "--services", "replayer", "--nats-url", east.URL(),
		"--creds", filepath.Join(east.Data(), "replayer.nk"), "--nbd", "unix:"+other.Socket, "--http", "").AwaitReady(t)
	awaitWithout(east, "east:copy.east-1", "journal", "status", "vms/prod")
	demandFollowing(t, east, "vms/prod", &other, "copy/prod")

	east.Must("mirror", "peer", "remove", "copy", "east")
	awaitWithout(east, "east:copy", "journal", "status", "vms/prod")
	east.Must("mirror", "demote", "vms/prod")
	east.Refused(5, "busy", "mirror", "promote", "copy/prod")
	east.Refused(5, "busy", "mirror", "promote", "--force", "copy/prod")
	east.Promote("vms/prod")
}

// TestAnotherNameWithReleasedVersion follows a pool of the released version under another name, and that replica
// once more within the site.
func TestAnotherNameWithReleasedVersion(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.NewSite(t, "east"), harness.StartSite(t, "west")
	east.Binary = harness.PreviousProgram(t)
	east.Start()
	east.Must("pool", "create", "vms")
	east.CreateImage("vms/prod/a", "1MiB")
	west.Must(importing(west, "trial", east, "--direction", "rx-only")...)
	west.Must("mirror", "add", "trial/prod")
	demandFollowing(t, east, "vms/prod", west, "trial/prod")

	west.Must("pool", "create", "copy")
	token := []byte(west.Must("mirror", "peer", "create-token", "trial"))
	if r := harness.RunCommand(t, token, "--nats-url", west.URL(), "mirror", "peer", "import-token", "copy", "--remote-pool", "trial"); r.Code != 0 {
		t.Fatal(r)
	}
	west.Must("mirror", "add", "copy/prod")
	demandFollowing(t, east, "vms/prod", west, "copy/prod")

	east.MustUnused("image", "remove", "vms/prod/a") // another directory of the name reaches the end of the chain
	east.Must("dir", "remove", "vms/prod")
	east.CreateImage("vms/prod/a", "2MiB")
	east.CreateImage("vms/prod/b", "1MiB")
	east.CreateImage("vms/prod/c", "1MiB")
	west.Must("mirror", "resync", "--from", "east", "trial/prod")
	demandFollowing(t, east, "vms/prod", west, "trial/prod")
	west.Must("mirror", "resync", "--from", "west", "copy/prod")
	demandFollowing(t, east, "vms/prod", west, "copy/prod")
}

// TestPoolTakesThePlaceOfAnother pairs a second pool with one that the first has followed, and been promoted from.
func TestPoolTakesThePlaceOfAnother(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	for _, dir := range []string{"vms/promoted", "vms/followed"} {
		east.CreateImage(dir+"/a", "1MiB")
		west.Must("mirror", "add", dir)
		harness.AwaitLevel(t, east, west, dir)
	}
	west.Must("mirror", "peer", "remove", "vms", "east")
	awaitWithout(east, "west", "mirror", "peer", "list", "vms")
	west.Must(importing(west, "new", east)...)
	west.Must("mirror", "add", "new", "--all")
	for _, path := range []string{"/promoted", "/followed"} {
		demandFollowing(t, east, "vms"+path, west, "new"+path)
	}
	west.Must("mirror", "remove", "vms/followed")
	if clients := east.Must("journal", "status", "vms/followed"); !harness.Contains(clients, "west.west-1") {
		t.Errorf("the journal does not wait for the new copy:\n%s", clients)
	}

	west.Must("mirror", "promote", "--force", "vms/promoted")
	west.Must("mirror", "demote", "vms/promoted")
	given, _ := west.LastTag("vms/promoted")
	west.Refused(5, "busy", "mirror", "promote", "--force", "new/promoted")
	west.Must("mirror", "remove", "vms/promoted")
	west.MustUnless("second copy", "mirror", "promote", "--force", "new/promoted")
	if tag, _ := west.LastTag("new/promoted"); tag <= given {
		t.Errorf("tag %d is given out after %d", tag, given)
	}
}

// choice returns the line that is printed for keeping a site's history.
func choice(t *testing.T, at *harness.Site, dir, keep string) string {
	t.Helper()
	m := at.AwaitState(dir, "split_brain")
	i := slices.IndexFunc(m.Split.Resolve, func(line string) bool { return strings.HasSuffix(line, "# keeps the history of "+keep) })
	if i < 0 {
		t.Fatalf("%s at %s: nothing keeps %s: %q", dir, at.Name, keep, m.Split.Resolve)
	}
	return m.Split.Resolve[i]
}
