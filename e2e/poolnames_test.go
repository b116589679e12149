package e2e_test

import (
	"cmp"
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// importing creates a pool, and returns the command by which it follows the pool vms of a site.
func (s *site) importing(pool string, from *site, flags ...string) []string {
	s.t.Helper()
	s.run("pool", "create", pool) // it may be there
	token := filepath.Join(s.dir, "token")
	if err := os.WriteFile(token, []byte(from.must("mirror", "peer", "create-token", "vms")), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return append([]string{"mirror", "peer", "import-token", pool, "--token-file", token, "--remote-pool", "vms"}, flags...)
}

// demandFollowing writes to the image a of a directory, and returns when that has arrived in one of another name.
func demandFollowing(t *testing.T, source *site, from string, follower *site, to string) {
	t.Helper()
	source.put(from+"/a", 0, []byte(rand.Text()))
	await(t, waitTimeout, to+" is level with "+from, func() error {
		state, err := follower.mirrorNow(to)
		level := state.State == "replaying" && state.Position == source.mirror(from).Position
		return cmp.Or(err, unless(level && state.Unheard == 0 && state.Primary == source.name, "%+v", state))
	})
	if source.digest(from+"/a") != follower.digest(to+"/a") {
		t.Fatalf("%s does not hold what %s does", to, from)
	}
}

// awaitWithout returns when what a command prints lacks a text.
func (s *site) awaitWithout(text string, args ...string) {
	s.t.Helper()
	await(s.t, waitTimeout, "no "+text+" at "+s.name, func() error {
		out := s.must(append([]string{"-o", "json"}, args...)...)
		return unless(!contains(out, text), "%s", out)
	})
}

func startWithUsers(t *testing.T, name string) *site {
	t.Helper()
	s := newSite(t, name, "--auth")
	s.creds = filepath.Join(s.data(), "operator.nk")
	s.start()
	return s
}

// TestPoolOfAnotherName takes two pools through all that peers do, beside a pool that only has the same name.
func TestPoolOfAnotherName(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := startWithUsers(t, "east"), startWithUsers(t, "west")
	for _, s := range []*site{east, west} {
		s.must("pool", "create", "vms")
		s.createImage("vms/prod/a", "1MiB")
	}
	west.must(west.importing("backup", east)...)
	west.refused(4, "exists", west.importing("second", east)...)
	west.must("mirror", "add", "backup", "--all")
	demandFollowing(t, east, "vms/prod", west, "backup/prod")
	west.must("mirror", "verify", "backup/prod")

	west.refused(5, "busy", "mirror", "promote", "backup/prod")
	east.must("mirror", "demote", "vms/prod")
	west.promote("backup/prod")
	demandFollowing(t, west, "backup/prod", east, "vms/prod")

	east.must("mirror", "promote", "--force", "vms/prod")
	east.put("vms/prod/a", 0, []byte("east"))
	west.put("backup/prod/a", 0, []byte("west"))
	obey(t, "export TIDEMARK_CREDS="+west.creds+"; "+choice(t, east, "vms/prod", "east"))
	demandFollowing(t, east, "vms/prod", west, "backup/prod")
	if own := west.mirror("vms/prod"); own.Role != "master" || west.allocated("vms/prod/a") != 0 {
		t.Errorf("west's own pool of that name was touched: %+v", own)
	}

	west.must("mirror", "peer", "remove", "backup", "east")
	east.awaitWithout("west", "mirror", "peer", "list", "vms")
}

// TestCopyInTheSameSite has a pool follow another of its site: first at the owner's node, then at another one.
func TestCopyInTheSameSite(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east := startWithUsers(t, "east")
	east.must("pool", "create", "vms")
	east.createImage("vms/prod/a", "1MiB")
	east.must(east.importing("copy", east)...)
	east.must("mirror", "add", "copy", "--all")
	follows := func() { t.Helper(); demandFollowing(t, east, "vms/prod", east, "copy/prod") }
	follows()
	east.must("mirror", "verify", "copy/prod")
	east.refused(5, "busy", "mirror", "peer", "create-token", "copy")
	east.refused(5, "busy", "dir", "create", "copy/own")

	east.must("journal", "disconnect", "vms/prod", "--client", "east:copy.east-1")
	obey(t, "export TIDEMARK_CREDS="+east.creds+"; "+named(east.awaitState("copy/prod", "disconnected").Error)[0])
	follows()

	east.terminate() // by its last tag the copy looks like a primary
	lost, _ := filepath.Glob(filepath.Join(east.data(), "nats", "jetstream", "*", "streams", "DIRECTORIES"))
	if len(lost) != 1 || os.RemoveAll(lost[0]) != nil {
		t.Fatalf("the stream is not removed: %v", lost)
	}
	if r := runCommand(t, nil, "mend", "--data", east.data(), "--yes"); r.code != 0 {
		t.Fatal(r)
	}
	east.start()
	follows()

	east.must("mirror", "placement", "--throttle", "0s")
	other := *east
	other.socket += "-2"
	east.serveAt(east.data()+"-2", "second", "--node", "east-2", "--services", "replayer", "--nats-url", east.url(),
		"--creds", filepath.Join(east.data(), "replayer.nk"), "--nbd", "unix:"+other.socket, "--http", "").awaitReady(t)
	east.awaitWithout("east:copy.east-1", "journal", "status", "vms/prod")
	demandFollowing(t, east, "vms/prod", &other, "copy/prod")

	east.must("mirror", "peer", "remove", "copy", "east")
	east.awaitWithout("east:copy", "journal", "status", "vms/prod")
	east.must("mirror", "demote", "vms/prod")
	east.refused(5, "busy", "mirror", "promote", "copy/prod")
	east.refused(5, "busy", "mirror", "promote", "--force", "copy/prod")
	east.promote("vms/prod")
}

// TestAnotherNameWithReleasedVersion follows a pool of the released version under another name, and that replica
// once more within the site.
func TestAnotherNameWithReleasedVersion(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := newSite(t, "east"), startSite(t, "west")
	east.binary = firstRelease.program(t)
	east.start()
	east.must("pool", "create", "vms")
	east.createImage("vms/prod/a", "1MiB")
	west.refused(5, "not_ready", west.importing("trial", east)...)
	west.must(west.importing("trial", east, "--direction", "rx-only")...)
	west.must("mirror", "add", "trial/prod")
	demandFollowing(t, east, "vms/prod", west, "trial/prod")

	west.must("pool", "create", "copy")
	token := []byte(west.must("mirror", "peer", "create-token", "trial"))
	if r := runCommand(t, token, "--nats-url", west.url(), "mirror", "peer", "import-token", "copy", "--remote-pool", "trial"); r.code != 0 {
		t.Fatal(r)
	}
	west.must("mirror", "add", "copy/prod")
	demandFollowing(t, east, "vms/prod", west, "copy/prod")

	east.mustUnused("image", "remove", "vms/prod/a") // another directory of the name reaches the end of the chain
	east.must("dir", "remove", "vms/prod")
	east.createImage("vms/prod/a", "2MiB")
	east.createImage("vms/prod/b", "1MiB")
	east.createImage("vms/prod/c", "1MiB")
	west.must("mirror", "resync", "--from", "east", "trial/prod")
	demandFollowing(t, east, "vms/prod", west, "trial/prod")
	west.must("mirror", "resync", "--from", "west", "copy/prod")
	demandFollowing(t, east, "vms/prod", west, "copy/prod")
}

// TestPoolTakesThePlaceOfAnother pairs a second pool with one that the first has followed, and been promoted from.
func TestPoolTakesThePlaceOfAnother(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := pair(t)
	for _, dir := range []string{"vms/promoted", "vms/followed"} {
		east.createImage(dir+"/a", "1MiB")
		west.must("mirror", "add", dir)
		awaitLevel(t, east, west, dir)
	}
	west.must("mirror", "peer", "remove", "vms", "east")
	east.awaitWithout("west", "mirror", "peer", "list", "vms")
	west.must(west.importing("new", east)...)
	west.must("mirror", "add", "new", "--all")
	for _, path := range []string{"/promoted", "/followed"} {
		demandFollowing(t, east, "vms"+path, west, "new"+path)
	}
	west.must("mirror", "remove", "vms/followed")
	if clients := east.must("journal", "status", "vms/followed"); !contains(clients, "west.west-1") {
		t.Errorf("the journal does not wait for the new copy:\n%s", clients)
	}

	west.must("mirror", "promote", "--force", "vms/promoted")
	west.must("mirror", "demote", "vms/promoted")
	given, _ := west.lastTag("vms/promoted")
	west.refused(5, "busy", "mirror", "promote", "--force", "new/promoted")
	west.must("mirror", "remove", "vms/promoted")
	west.mustUnless("second copy", "mirror", "promote", "--force", "new/promoted")
	if tag, _ := west.lastTag("new/promoted"); tag <= given {
		t.Errorf("tag %d is given out after %d", tag, given)
	}
}
