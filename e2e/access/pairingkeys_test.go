//go:build medium || long

package access_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/e2e/harness"
	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
	"tidemark/services/policy"
)

// withKeys makes a site require keys. An empty binary is the program under test.
func withKeys(s *harness.Site, binary string) *harness.Site {
	s.Binary, s.Creds, s.Flags = binary, filepath.Join(s.Data(), "operator.nk"), append(slices.Clip(s.Flags), "--auth")
	return s
}

// keyedPair starts two sites that require keys, of which west has a replica of east's directory.
func keyedPair(t *testing.T, eastBinary, westBinary, direction string) (east, west *harness.Site) {
	t.Helper()
	east, west = withKeys(harness.NewSite(t, "east"), eastBinary), withKeys(harness.NewSite(t, "west"), westBinary)
	east.Start()
	west.Start()
	east.CreateImage(harness.ClusterImage, "8MiB")
	west.Must("pool", "create", "vms")
	importFrom(west, east, direction)
	west.Must("mirror", "add", harness.ClusterDirectory)
	demandMirrored(east, west, "paired")
	return east, west
}

func importFrom(s *harness.Site, source *harness.Site, direction string) {
	s.T.Helper()
	token, _ := tokenFile(source)
	s.Must("mirror", "peer", "import-token", "vms", "--token-file", token, "--direction", direction)
}

// restartAs stops a site, and starts it with another binary.
func restartAs(s *harness.Site, binary string) {
	s.T.Helper()
	s.Terminate()
	s.Binary = binary
	s.Start()
}

// awaitLogin waits until a site admits a key, and returns its connection.
func awaitLogin(s *harness.Site, key *keys.Key) (nc *nats.Conn) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, s.Name+" admits a key", func() (err error) {
		nc, err = nats.Connect(s.URL(), append(key.Options(), nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
		return err
	})
	s.T.Cleanup(nc.Close)
	return nc
}

// awaitRefusal waits until a site refuses a key.
func awaitRefusal(s *harness.Site, key *keys.Key) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, s.Name+" refuses a key", func() error {
		nc, err := nats.Connect(s.URL(), key.Options()...)
		if err == nil {
			nc.Close()
		}
		return harness.Unless(errors.Is(err, nats.ErrAuthorization), "the login ends with %v", err)
	})
}

// awaitSwitched waits until two sites refuse each other's site keys, and say so.
func awaitSwitched(a, b *harness.Site) {
	a.T.Helper()
	for _, s := range [][2]*harness.Site{{a, b}, {b, a}} {
		awaitRefusal(s[0], s[1].SharedKey())
		harness.Await(a.T, harness.WaitTimeout, s[0].Name+" lists its pairing keys", func() error {
			all, err := harness.Try[[]api.Peer](s[0], "mirror", "peer", "list", "vms")
			return harness.Unless(slices.ContainsFunc(all, func(p api.Peer) bool { return p.Site == s[1].Name && p.PairingKeys }), "%+v, %v", all, err)
		})
	}
}

// frequentHellos is for a test in which only the next periodic hello finds a change.
func frequentHellos(t *testing.T) {
	t.Helper()
	sitetest.SetTimeouts(t, func(to *policy.Timeouts) { to.Hello = time.Second })
}

// TestPairingSwitchesToItsOwnKeys upgrades two peers, one of which has a further peer that stays as it is.
func TestPairingSwitchesToItsOwnKeys(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for _, r := range []harness.Release{harness.SecondRelease, harness.ThirdRelease} {
		t.Run(r.Version, func(t *testing.T) {
			old := r.Program(t)
			east, west := keyedPair(t, old, old, "rx-tx")
			restartAs(west, harness.Program)
			demandMirrored(east, west, "west is upgraded")
			awaitLogin(west, east.SharedKey())
			awaitLogin(east, west.SharedKey())

			north := withKeys(harness.NewSite(t, "north"), old)
			north.Start()
			north.Must("pool", "create", "vms")
			importFrom(west, north, "rx-tx")
			north.Must("mirror", "add", harness.ClusterDirectory)

			restartAs(east, harness.Program)
			awaitSwitched(east, west)
			awaitRefusal(east, west.KeyAt(north))
			demandMirrored(east, west, "both are upgraded")
			handOver(east, west)
			demandMirrored(west, north, "north keeps its key")
			awaitLogin(north, west.SharedKey())
		})
	}
}

// TestPairingKeysAndGoingBack puts release 0.3.0 back at each site of a pairing, and then at both.
func TestPairingKeysAndGoingBack(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	frequentHellos(t)
	old := harness.ThirdRelease.Program(t)
	east, west := keyedPair(t, harness.Program, harness.Program, "rx-tx")
	for _, s := range [][2]*harness.Site{{east, west}, {west, east}} {
		awaitSwitched(east, west)
		restartAs(s[0], old)
		demandMirrored(east, west, s[0].Name+" went back")
		shared := awaitLogin(s[1], s[0].SharedKey())
		restartAs(s[0], harness.Program)
		harness.Await(t, harness.WaitTimeout, "the switch closes the connections of the site key", func() error { return harness.Unless(shared.IsClosed(), "it is open") })
	}
	awaitSwitched(east, west)
	west.Terminate()
	restartAs(east, old)
	west.Binary = old
	west.Start()
	demandMirrored(east, west, "both went back")
}

// TestPairingKeysAndRestores restores each site from an archive that is older than the switch.
func TestPairingKeysAndRestores(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	frequentHellos(t)
	for _, direction := range []string{"rx-tx", "rx-only"} {
		t.Run(direction, func(t *testing.T) {
			old := harness.ThirdRelease.Program(t)
			east, west := keyedPair(t, old, old, direction)
			for _, s := range []*harness.Site{west, east} {
				s.Terminate()
				harness.RunTool(t, "", "cp", "-a", "--sparse=always", s.Data(), s.Data()+".archive")
				s.Binary = harness.Program
				s.Start()
			}
			for _, s := range []*harness.Site{west, east} {
				awaitSwitched(east, west)
				s.Kill()
				if err := errors.Join(os.RemoveAll(s.Data()), os.Rename(s.Data()+".archive", s.Data())); err != nil {
					t.Fatal(err)
				}
				s.Start()
			}
			awaitSwitched(east, west)
			east.AwaitHolds(harness.ClusterImage, "paired")
			west.Must("mirror", "resync", harness.ClusterDirectory) // it may have claims that east has lost
			demandMirrored(east, west, "restored")
		})
	}
}

// TestOneWayPairingAndGoingBack has the one site that cannot be asked for its version: a follower without an address.
func TestOneWayPairingAndGoingBack(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	frequentHellos(t)
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = 4 * time.Second })
	old := harness.ThirdRelease.Program(t)
	east, west := keyedPair(t, harness.Program, harness.Program, "rx-only")
	restartAs(east, old)
	demandMirrored(east, west, "east went back")
	restartAs(east, harness.Program)
	awaitSwitched(east, west)

	restartAs(west, old)
	east.Put(harness.ClusterImage, 0, harness.TextBlock("unheard"))
	harness.Await(t, harness.WaitTimeout, "status names the way out", func() error {
		shown := east.Run("status", "--all").Stdout
		return harness.Unless(harness.Contains(shown, "gone back to release 0.3.0 or earlier, remove the peer there, and import a new token"), "%s", shown)
	})
	west.Must("mirror", "peer", "remove", "vms", "east")
	importFrom(west, east, "rx-only")
	demandMirrored(east, west, "paired again")
}

// TestPairingKeysOutlastACompaction has each release compact POOLS, while no hello can repeat the switch.
func TestPairingKeysOutlastACompaction(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for _, compacting := range []string{harness.ThirdRelease.Program(t), harness.Program} {
		old := harness.ThirdRelease.Program(t)
		east, west := keyedPair(t, old, old, "rx-tx")
		restartAs(east, harness.Program)
		restartAs(west, harness.Program)
		awaitSwitched(east, west)
		key := west.KeyAt(east)
		west.Terminate()
		restartAs(east, compacting)
		js, err := jetstream.New(awaitLogin(east, east.KeyFile("node.nk")))
		if err != nil {
			t.Fatal(err)
		}
		harness.Pad(t, js, harness.IdleFact())
		east.AwaitBarred()
		restartAs(east, harness.Program)
		awaitLogin(east, key)
		awaitRefusal(east, west.SharedKey())
	}
}

// TestPairingKeysOfAMixedCluster upgrades a cluster that has a replica node by node, and takes it back in the same way.
func TestPairingKeysOfAMixedCluster(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	frequentHellos(t)
	old, source := harness.ThirdRelease.Program(t), withKeys(harness.NewSite(t, "west"), harness.Program)
	c, _ := harness.NewClusterWithSecret(t)
	for _, node := range c.Nodes {
		withKeys(node, old)
	}
	source.Start()
	c.Start(c.Nodes...)
	first := c.Nodes[0]
	source.CreateImage(harness.ClusterImage, "8MiB")
	first.Must("pool", "create", "vms")
	follow(first, source)
	c.AwaitWhole(harness.ClusterDirectory)
	replace := func(node *harness.Site, binary string) {
		node.Terminate()
		node.Binary = binary
		c.Start(node)
		source.Put(harness.ClusterImage, 0, harness.TextBlock(node.Node()))
		harness.AwaitLevel(t, source, first, harness.ClusterDirectory)
		c.AwaitWhole(harness.ClusterDirectory)
	}
	for _, node := range c.Nodes {
		awaitLogin(source, first.SharedKey())
		replace(node, harness.Program)
	}
	for _, node := range c.Nodes {
		awaitSwitched(source, node)
	}
	for _, node := range c.Nodes {
		replace(node, old)
		awaitLogin(source, first.SharedKey())
		awaitLogin(c.Nodes[2], source.SharedKey())
	}
}
