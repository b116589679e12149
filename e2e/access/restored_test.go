//go:build medium || long

package access_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// siteWithKeys starts a site that requires keys.
func siteWithKeys(t *testing.T, name string) *harness.Site {
	t.Helper()
	s := harness.NewSite(t, name, "--auth")
	s.Creds = filepath.Join(s.Data(), "operator.nk")
	s.Start()
	return s
}

// admits waits until a node has decided about a key, and reports whether it admits it.
func admits(t *testing.T, node *harness.Site, key *keys.Key) bool {
	t.Helper()
	return awaitAnswer(t, harness.Invited{Key: key, Commands: &harness.Site{}}, node)
}

func awaitAccess(t *testing.T, node *harness.Site, key *keys.Key, want bool) {
	t.Helper()
	harness.Await(t, harness.WaitTimeout, "the key's access changes", func() error {
		return harness.Unless(admits(t, node, key) == want, "admitted: %t", !want)
	})
}

// keptOut returns the names that `access compare` lists as kept out.
func keptOut(s *harness.Site) (names []string) {
	for _, report := range harness.Query[[]api.AccessReport](s, "access", "compare") {
		for _, c := range report.Changes {
			if c.KeptOut {
				names = append(names, c.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func TestRestoredSiteKeepsRevokedKeysAndPeersOut(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := siteWithKeys(t, "east"), siteWithKeys(t, "west")
	east.CreateImage("vms/a/disk", "1MiB")
	harness.Peers(t, "vms", east, west)
	left, stays := east.Invite(t, "operator", "--name", "left"), east.Invite(t, "operator", "--name", "stays")
	peerKeys := []*keys.Key{west.SharedKey(), west.KeyAt(east)}
	west.Terminate() // so it does not hear of its removal
	east.Terminate()
	restore := east.BackUp(t)
	east.Start()
	east.Must("mirror", "peer", "remove", "vms", "west")
	east.Must("access", "revoke", "left")
	east.Kill()
	restore()

	east.Start()
	later := east.Invite(t, "monitor")
	stays.Commands.Refused(harness.ExitRefused, "denied", "access", "compare", "--accept")
	for _, when := range []string{"after the restore", "after a restart"} {
		if admits(t, east, left.Key) || admits(t, east, peerKeys[0]) || admits(t, east, peerKeys[1]) {
			t.Errorf("%s, the revoked key or the removed peer is admitted", when)
		}
		if !admits(t, east, stays.Key) || !admits(t, east, later.Key) {
			t.Errorf("%s, a valid key is refused", when)
		}
		if names := keptOut(east); !slices.Equal(names, []string{"left", "west"}) {
			t.Errorf("%s, kept out: %q", when, names)
		}
		east.Terminate()
		east.Start()
	}
	harness.Await(t, harness.WaitTimeout, "east does not call the peer either", func() error {
		list := east.Must("mirror", "peer", "list", "vms", "-o", "json")
		return harness.Unless(harness.Contains(list, "came back with a restore"), "%s", list)
	})

	east.Must("access", "compare", "--accept")
	awaitAccess(t, east, left.Key, true)
	awaitAccess(t, east, peerKeys[1], true)
	east.Logs = nil // they report the refusals
}

func TestReplayerOfARestoredSiteFollowsNoRemovedPeer(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.StartSite(t, "east"), harness.StartSite(t, "west")
	east.CreateImage("vms/a/disk", "1MiB")
	harness.Peers(t, "vms", east, west)
	west.Must("mirror", "add", "vms/a")
	harness.AwaitLevel(t, east, west, "vms/a")
	east.Terminate() // so it does not hear of its removal
	west.Terminate()
	restore := west.BackUp(t)
	west.Start()
	west.Must("mirror", "remove", "vms/a")
	west.Must("mirror", "peer", "remove", "vms", "east")
	west.Terminate()
	restore()

	east.Start()
	west.Flags = []string{"--services", "policy,notifier"}
	west.Start()
	west.Serve("replayer", "--services", "replayer", "--nats-url", west.URL(), "--nbd", "unix:"+west.Socket, "--http", "").AwaitReady(t)
	harness.Await(t, harness.WaitTimeout, "the replayer stays away from east", func() error {
		log := harness.TailOf(filepath.Join(west.Dir, "replayer.log"))
		return harness.Unless(harness.Contains(log, "came back with a restore"), "%s", log)
	})
}

func TestRestoredBuiltInKeyIsReplacedAgain(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east := siteWithKeys(t, "east")
	leaked := east.KeyFile("operator.nk")
	east.Invite(t, "monitor") // the guestbook is written by then
	east.Terminate()
	restore := east.BackUp(t)
	harness.RemoveAll(t, east.Creds)
	east.Start()
	east.Invite(t, "monitor")
	east.Terminate()
	restore()
	east.Start()
	if admits(t, east, leaked) {
		t.Error("the replaced key is admitted")
	}
	east.AwaitCritical(condition.SiteRestored, east.Node())
	east.Must("access", "compare", "--accept")
	east.AwaitNoAttention()
	if admits(t, east, leaked) {
		t.Error("the replaced key is admitted after --accept")
	}
	east.Logs = nil // they report the restore
}

func TestMendKeepsARevokedKeyOut(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east := siteWithKeys(t, "east")
	left, stays := east.Invite(t, "operator", "--name", "left"), east.Invite(t, "monitor")
	east.Must("access", "revoke", "left")
	east.CreateImage("vms/a/disk", "1MiB")
	east.Terminate()
	blocks, _ := filepath.Glob(filepath.Join(east.Data(), "nats", "jetstream", "*", "streams", events.StreamPools, "msgs", "*.blk"))
	if len(blocks) != 1 {
		t.Fatalf("the blocks of POOLS: %q", blocks)
	}
	block, err := os.ReadFile(blocks[0])
	at := bytes.LastIndex(block, []byte(left.Key.Public())) // in the revocation
	if err != nil || at < 0 {
		t.Fatalf("the revocation is at %d: %v", at, err)
	}
	block[at] ^= 1
	if err := os.WriteFile(blocks[0], block, 0o600); err != nil {
		t.Fatal(err)
	}
	harness.RemoveAll(t, filepath.Join(filepath.Dir(blocks[0]), "index.db"))
	if r := harness.RunCommand(t, nil, "mend", "--data", east.Data(), "--yes"); r.Code != 0 || !harness.Contains(r.Stdout, "invited key left") {
		t.Fatal(r)
	}
	east.Start()
	if admits(t, east, left.Key) || !admits(t, east, stays.Key) {
		t.Errorf("kept out: %q", keptOut(east))
	}
	east.Logs = nil // they report the repair
}

func TestClusterNodeWithoutGuestbookKeepsARevokedKeyOut(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	harness.RunCommand(t, nil, "access", "key", secret)
	c := harness.NewCluster(t, "east", "--auth", "--cluster-secret-file", secret)
	each := func(f func(*harness.Site)) {
		for _, n := range c.Nodes {
			f(n)
		}
	}
	each(func(n *harness.Site) { n.Creds = filepath.Join(n.Data(), "operator.nk") })
	c.Start(c.Nodes...)
	left := c.Nodes[0].Invite(t, "operator", "--name", "left")
	each((*harness.Site).Terminate)
	var restores []func()
	each(func(n *harness.Site) { restores = append(restores, n.BackUp(t)) })
	c.Start(c.Nodes...)
	each(func(n *harness.Site) { awaitAccess(t, n, left.Key, true) })
	c.Nodes[0].Must("access", "revoke", "left")
	each((*harness.Site).Terminate)
	for _, restore := range restores {
		restore()
	}
	each((*harness.Site).RemoveStampFile)
	harness.RemoveAll(t, c.Nodes[2].Data()+".guests")
	c.Start(c.Nodes...)
	each(func(n *harness.Site) { awaitAccess(t, n, left.Key, false) })
	c.Nodes[0].Must("access", "compare", "--accept")
	each(func(n *harness.Site) {
		awaitAccess(t, n, left.Key, true)
		n.Logs = nil // they report the restore
	})
}

func TestGateKeepsARevokedKeyOut(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	i := harness.Install(t, "east")
	i.StartAll()
	left, stays := i.Invite(t, "operator", "--name", "left"), i.Invite(t, "operator", "--name", "stays")
	i.StopAll()
	store, archive := filepath.Join(i.Dir, "tidemark-nats"), filepath.Join(t.TempDir(), "archive")
	harness.RunTool(t, "", "cp", "-a", store, archive)
	i.StartAll()
	i.Must("access", "revoke", "left")
	if _, err := left.Connect(t, i.Site); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("right after revoke: %v", err)
	}
	i.StopAll()
	harness.RemoveAll(t, store)
	harness.RunTool(t, "", "cp", "-a", archive, store)

	i.StartAll()
	i.Invite(t, "monitor") // the gate has written the users since the restore
	if admits(t, i.Site, left.Key) || !slices.Equal(keptOut(i.Site), []string{"left"}) {
		t.Errorf("the revoked key is admitted; kept out: %q", keptOut(i.Site))
	}
	stays.Commands.Refused(harness.ExitRefused, "denied", "access", "compare", "--accept")
	i.Must("access", "compare", "--accept")
	awaitAccess(t, i.Site, left.Key, true)
	i.Logs = nil // they report the restore
}

func TestRevokeFailsUntilTheServerHasLockedTheKeyOut(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	i := harness.Install(t, "east")
	i.StartAll()
	first, second := i.Invite(t, "monitor"), i.Invite(t, "monitor")
	demandFailure := func(in harness.Invited, cause string) {
		t.Helper()
		r := i.Run("access", "revoke", in.Name, "--timeout", "3s")
		if r.Code == 0 || !harness.Contains(r.Stderr, cause) || !admits(t, i.Site, in.Key) {
			t.Errorf("want %q: %v", cause, r)
		}
	}
	i.Gate.Kill()
	demandFailure(first, "the gate of the NATS server east-nats does not answer")
	i.Gate = i.RunUnit("tidemark-gate.service")
	awaitAccess(t, i.Site, first.Key, false)
	i.Invite(t, "monitor") // the gate answers by then

	i.Write("nats/listen.conf", "{") // the server keeps its configuration
	demandFailure(second, "has not loaded the users")
	i.Logs = nil // they report that
}
