//go:build medium || long

package access_test

import (
	"bytes"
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

// storedPairing returns east and one of its peers, which still log in with their site keys. Neither has been started.
func storedPairing(t *testing.T, name string) (east, peer *harness.Site) {
	dir := harness.SecondRelease.UnpackWith(t, "paired", new(harness.StoreManifest))
	return withKeys(harness.StoredSite(t, dir, "east"), harness.Program), withKeys(harness.StoredSite(t, dir, name), harness.Program)
}

// Either site may be on its way through the previous release.
func TestStoredPairingSwitchesToItsOwnKeys(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for _, older := range []string{"neither", "east", "west"} {
		t.Run(older, func(t *testing.T) {
			east, west := storedPairing(t, "west")
			for _, s := range []*harness.Site{west, east} {
				if s.Name == older {
					s.Binary = harness.PreviousProgram(t)
				}
				s.Start()
			}
			awaitSwitched(east, west)
			demandMirrored(east, west, "both are upgraded")
			handOver(east, west)
		})
	}
}

// TestPairingKeysAndRestores restores each site from an archive that is older than the switch. North only receives.
func TestPairingKeysAndRestores(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	frequentHellos(t)
	for _, name := range []string{"west", "north"} {
		t.Run(name, func(t *testing.T) {
			east, peer := storedPairing(t, name)
			for _, s := range []*harness.Site{peer, east} {
				harness.RunTool(t, "", "cp", "-a", "--sparse=always", s.Data(), s.Data()+".archive")
				s.Start()
			}
			for _, s := range []*harness.Site{peer, east} {
				awaitSwitched(east, peer)
				s.Kill()
				if err := errors.Join(os.RemoveAll(s.Data()), os.Rename(s.Data()+".archive", s.Data())); err != nil {
					t.Fatal(err)
				}
				s.Start()
			}
			awaitSwitched(east, peer)
			if !bytes.Equal(east.ReadAll(harness.ClusterImage), harness.NumberedBlocks()) {
				t.Error("the image has changed")
			}
			peer.Must("mirror", "resync", harness.ClusterDirectory) // it may have claims that east has lost
			demandMirrored(east, peer, "restored")
		})
	}
}

// TestPairingKeysOutlastACompaction has each release compact POOLS, while no hello can repeat the switch.
func TestPairingKeysOutlastACompaction(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for name, compacting := range map[string]string{"previous": harness.PreviousProgram(t), "current": harness.Program} {
		t.Run(name, func(t *testing.T) {
			east, west := storedPairing(t, "west")
			east.Start()
			west.Start()
			awaitSwitched(east, west)
			key := west.KeyAt(east)
			west.Terminate()
			restartAs(east, compacting)
			js, err := jetstream.New(awaitLogin(east, east.KeyFile("node.nk")))
			if err != nil {
				t.Fatal(err)
			}
			harness.Pad(t, js, harness.IdleFact())
			east.AwaitCompacted()
			restartAs(east, harness.Program)
			awaitLogin(east, key)
			awaitRefusal(east, west.SharedKey())
		})
	}
}
