package e2e_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/services/journal"
	"tidemark/services/policy"
)

// sharedKey returns the site key, with which earlier releases log in at all their peers.
func (s *site) sharedKey() *keys.Key { return s.keyFile("site.nk") }

func (s *site) keyFile(name string) *keys.Key {
	s.t.Helper()
	key, err := keys.Load(filepath.Join(s.data(), name))
	if err != nil {
		s.t.Fatal(err)
	}
	return key
}

// keyAt returns the site's pairing key for a peer of the pool vms.
func (s *site) keyAt(peer *site) *keys.Key { return pairingKey(s.t, s.sharedKey(), s, peer) }

func pairingKey(t testing.TB, siteKey *keys.Key, of, at *site) *keys.Key {
	t.Helper()
	all := query[[]api.Peer](of, "mirror", "peer", "list", "vms")
	i := slices.IndexFunc(all, func(p api.Peer) bool { return p.Site == at.name })
	if i < 0 {
		t.Fatalf("%s is no peer of %s: %+v", at.name, of.name, all)
	}
	key, err := siteKey.Pairing(all[i].Peer)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// withKeys makes a site require keys. An empty binary is the program under test.
func (s *site) withKeys(binary string) *site {
	s.binary, s.creds, s.flags = binary, filepath.Join(s.data(), "operator.nk"), append(slices.Clip(s.flags), "--auth")
	return s
}

// keyedPair starts two sites that require keys, of which west has a replica of east's directory.
func keyedPair(t *testing.T, eastBinary, westBinary, direction string) (east, west *site) {
	t.Helper()
	east, west = newSite(t, "east").withKeys(eastBinary), newSite(t, "west").withKeys(westBinary)
	east.start()
	west.start()
	east.createImage(clusterImage, "8MiB")
	west.must("pool", "create", "vms")
	west.importFrom(east, direction)
	west.must("mirror", "add", clusterDirectory)
	demandMirrored(east, west, "paired")
	return east, west
}

func (s *site) importFrom(source *site, direction string) {
	s.t.Helper()
	token, _ := source.tokenFile()
	s.must("mirror", "peer", "import-token", "vms", "--token-file", token, "--direction", direction)
}

// restartAs stops a site, and starts it with another binary.
func (s *site) restartAs(binary string) {
	s.t.Helper()
	s.terminate()
	s.binary = binary
	s.start()
}

// awaitLogin waits until a site admits a key, and returns its connection.
func (s *site) awaitLogin(key *keys.Key) (nc *nats.Conn) {
	s.t.Helper()
	await(s.t, waitTimeout, s.name+" admits a key", func() (err error) {
		nc, err = nats.Connect(s.url(), append(key.Options(), nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
		return err
	})
	s.t.Cleanup(nc.Close)
	return nc
}

// awaitRefusal waits until a site refuses a key.
func (s *site) awaitRefusal(key *keys.Key) {
	s.t.Helper()
	await(s.t, waitTimeout, s.name+" refuses a key", func() error {
		nc, err := nats.Connect(s.url(), key.Options()...)
		if err == nil {
			nc.Close()
		}
		return unless(errors.Is(err, nats.ErrAuthorization), "the login ends with %v", err)
	})
}

// awaitSwitched waits until two sites refuse each other's site keys, and say so.
func awaitSwitched(a, b *site) {
	a.t.Helper()
	for _, s := range [][2]*site{{a, b}, {b, a}} {
		s[0].awaitRefusal(s[1].sharedKey())
		await(a.t, waitTimeout, s[0].name+" lists its pairing keys", func() error {
			all, err := try[[]api.Peer](s[0], "mirror", "peer", "list", "vms")
			return unless(slices.ContainsFunc(all, func(p api.Peer) bool { return p.Site == s[1].name && p.PairingKeys }), "%+v, %v", all, err)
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
	sitetest.Long(t)
	t.Parallel()
	for _, r := range []release{secondRelease, thirdRelease} {
		t.Run(r.version, func(t *testing.T) {
			old := r.program(t)
			east, west := keyedPair(t, old, old, "rx-tx")
			west.restartAs(tidemark)
			demandMirrored(east, west, "west is upgraded")
			west.awaitLogin(east.sharedKey())
			east.awaitLogin(west.sharedKey())

			north := newSite(t, "north").withKeys(old)
			north.start()
			north.must("pool", "create", "vms")
			west.importFrom(north, "rx-tx")
			north.must("mirror", "add", clusterDirectory)

			east.restartAs(tidemark)
			awaitSwitched(east, west)
			east.awaitRefusal(west.keyAt(north))
			demandMirrored(east, west, "both are upgraded")
			handOver(east, west)
			demandMirrored(west, north, "north keeps its key")
			north.awaitLogin(west.sharedKey())
		})
	}
}

// TestPairingKeysAndGoingBack puts release 0.3.0 back at each site of a pairing, and then at both.
func TestPairingKeysAndGoingBack(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	frequentHellos(t)
	old := thirdRelease.program(t)
	east, west := keyedPair(t, tidemark, tidemark, "rx-tx")
	for _, s := range [][2]*site{{east, west}, {west, east}} {
		awaitSwitched(east, west)
		s[0].restartAs(old)
		demandMirrored(east, west, s[0].name+" went back")
		shared := s[1].awaitLogin(s[0].sharedKey())
		s[0].restartAs(tidemark)
		await(t, waitTimeout, "the switch closes the connections of the site key", func() error { return unless(shared.IsClosed(), "it is open") })
	}
	awaitSwitched(east, west)
	west.terminate()
	east.restartAs(old)
	west.binary = old
	west.start()
	demandMirrored(east, west, "both went back")
}

// TestPairingKeysAndRestores restores each site from an archive that is older than the switch.
func TestPairingKeysAndRestores(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	frequentHellos(t)
	for _, direction := range []string{"rx-tx", "rx-only"} {
		t.Run(direction, func(t *testing.T) {
			old := thirdRelease.program(t)
			east, west := keyedPair(t, old, old, direction)
			for _, s := range []*site{west, east} {
				s.terminate()
				runTool(t, "", "cp", "-a", "--sparse=always", s.data(), s.data()+".archive")
				s.binary = tidemark
				s.start()
			}
			for _, s := range []*site{west, east} {
				awaitSwitched(east, west)
				s.kill()
				if err := errors.Join(os.RemoveAll(s.data()), os.Rename(s.data()+".archive", s.data())); err != nil {
					t.Fatal(err)
				}
				s.start()
			}
			awaitSwitched(east, west)
			east.awaitHolds(clusterImage, "paired")
			west.must("mirror", "resync", clusterDirectory) // it may have claims that east has lost
			demandMirrored(east, west, "restored")
		})
	}
}

// TestOneWayPairingAndGoingBack has the one site that cannot be asked for its version: a follower without an address.
func TestOneWayPairingAndGoingBack(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	frequentHellos(t)
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.ReplicaSilence = 4 * time.Second })
	old := thirdRelease.program(t)
	east, west := keyedPair(t, tidemark, tidemark, "rx-only")
	east.restartAs(old)
	demandMirrored(east, west, "east went back")
	east.restartAs(tidemark)
	awaitSwitched(east, west)

	west.restartAs(old)
	east.put(clusterImage, 0, textBlock("unheard"))
	await(t, waitTimeout, "status names the way out", func() error {
		shown := east.run("status", "--all").stdout
		return unless(contains(shown, "gone back to release 0.3.0 or earlier, remove the peer there, and import a new token"), "%s", shown)
	})
	west.must("mirror", "peer", "remove", "vms", "east")
	west.importFrom(east, "rx-only")
	demandMirrored(east, west, "paired again")
}

// TestPairingKeysOutlastACompaction has each release compact POOLS, while no hello can repeat the switch.
func TestPairingKeysOutlastACompaction(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	for _, compacting := range []string{thirdRelease.program(t), tidemark} {
		old := thirdRelease.program(t)
		east, west := keyedPair(t, old, old, "rx-tx")
		east.restartAs(tidemark)
		west.restartAs(tidemark)
		awaitSwitched(east, west)
		key := west.keyAt(east)
		west.terminate()
		east.restartAs(compacting)
		js, err := jetstream.New(east.awaitLogin(east.keyFile("node.nk")))
		if err != nil {
			t.Fatal(err)
		}
		pad(t, js, idleFact())
		east.awaitBarred()
		east.restartAs(tidemark)
		east.awaitLogin(key)
		east.awaitRefusal(west.sharedKey())
	}
}

// TestPairingKeysOfAMixedCluster upgrades a cluster that has a replica node by node, and takes it back in the same way.
func TestPairingKeysOfAMixedCluster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	frequentHellos(t)
	old, source := thirdRelease.program(t), newSite(t, "west").withKeys(tidemark)
	c, _ := newClusterWithSecret(t)
	for _, node := range c.nodes {
		node.withKeys(old)
	}
	source.start()
	c.start(c.nodes...)
	first := c.nodes[0]
	source.createImage(clusterImage, "8MiB")
	first.must("pool", "create", "vms")
	first.follow(source)
	c.awaitWhole(clusterDirectory)
	replace := func(node *site, binary string) {
		node.terminate()
		node.binary = binary
		c.start(node)
		source.put(clusterImage, 0, textBlock(node.node()))
		awaitLevel(t, source, first, clusterDirectory)
		c.awaitWhole(clusterDirectory)
	}
	for _, node := range c.nodes {
		source.awaitLogin(first.sharedKey())
		replace(node, tidemark)
	}
	for _, node := range c.nodes {
		awaitSwitched(source, node)
	}
	for _, node := range c.nodes {
		replace(node, old)
		source.awaitLogin(first.sharedKey())
		c.nodes[2].awaitLogin(source.sharedKey())
	}
}
