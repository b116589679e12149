//go:build medium || long

package releases_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// TestStoredByFifthRelease opens what 0.5.0 left when it was killed, and goes on with it.
// testdata/stores/README.md says what the archives contain.
func TestStoredByFifthRelease(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	t.Run("sites", func(t *testing.T) { openStoredSites(t, harness.FifthRelease, demandProven) })
	t.Run("cluster", func(t *testing.T) { openStoredCluster(t, harness.FifthRelease, demandProven) })
	t.Run("unattended", func(t *testing.T) { openStoredUnattended(t, harness.FifthRelease, "2027-01-03T06:44:40") })
}

// TestStoredBySixthRelease does the same for 0.6.0, which left archives of the same kinds.
func TestStoredBySixthRelease(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	t.Run("sites", func(t *testing.T) { openStoredSites(t, harness.SixthRelease, demandProven) })
	t.Run("cluster", func(t *testing.T) { openStoredCluster(t, harness.SixthRelease, demandProven) })
	t.Run("unattended", func(t *testing.T) { openStoredUnattended(t, harness.SixthRelease, "2027-01-09T14:08:06") })
}

// openStoredUnattended opens an archive whose notifier has recorded a problem that began at that time.
func openStoredUnattended(t *testing.T, release harness.Release, began string) {
	var want struct{ Sums map[string]string }
	folder := release.UnpackWith(t, "unattended", &want)
	if len(want.Sums) == 0 {
		t.Fatalf("expected.json: %+v", want)
	}
	east, west := storedPair(t, folder)
	west.Flags = append(west.Flags, "--notify", storedReceiver(t))
	east.Start()
	west.Start()
	awaitSums(west, want.Sums)
	awaitStoredMessage(west, began)

	if peers := harness.Query[[]api.Peer](west, "mirror", "peer", "list", "vms"); len(peers) != 1 || peers[0].Bandwidth != 50e6/8 {
		t.Errorf("the peer's cap of 50 Mbit/s is gone: %+v", peers)
	}
	type treeDefaults struct {
		Tree       string
		AutoResync bool `json:"auto_resync"`
	}
	defaults := harness.Query[[]treeDefaults](west, "mirror", "defaults", "list", "vms")
	if !slices.Equal(defaults, []treeDefaults{{"vms/...", true}}) {
		t.Errorf("the pool's defaults are gone: %+v", defaults)
	}

	east.CreateImage("vms/new/disk0", "8MiB")
	east.Put("vms/new/disk0", 0, harness.TextBlock("new"))
	harness.Await(t, harness.WaitTimeout, "a new directory is mirrored", func() error { return west.Holds("vms/new/disk0", "new") })
	harness.Await(t, harness.WaitTimeout, "one replica is still ended, and the other kept", func() error {
		status, err := harness.Try[struct{ Attention []overview.Attention }](west, "status")
		ended := slices.DeleteFunc(status.Attention, func(a overview.Attention) bool { return a.Condition != condition.ReplicaEnded })
		return harness.Unless(len(ended) == 1 && ended[0].What == "vms/ended", "%+v, %v", ended, err)
	})
}

// storedReceiver accepts messages at the URL to which the archive's record belongs, and returns that URL.
func storedReceiver(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.83.18.9:14399")
	if err != nil {
		t.Fatal(err)
	}
	accept := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: accept, ReadHeaderTimeout: harness.WaitTimeout}}
	server.Start()
	t.Cleanup(server.Close)
	return "ntfy+" + server.URL + "/toy"
}

// awaitStoredMessage waits until the notifier shows the cause that the release has told. Silence would prove nothing,
// and cannot be demanded: the archive grows older, so a reminder is due.
func awaitStoredMessage(s *harness.Site, began string) {
	nc, err := nats.Connect(s.URL())
	if err != nil {
		s.T.Fatal(err)
	}
	defer nc.Close()
	harness.Await(s.T, harness.WaitTimeout, "the notifier has its record", func() error {
		nodes, err := api.NotifyList.Call(s.T.Context(), nc, api.NotifyListRequest{Records: true})
		if err != nil || len(nodes) != 1 || len(nodes[0].Receivers) != 1 {
			return fmt.Errorf("the receivers are %+v: %w", nodes, err)
		}
		record := string(nodes[0].Receivers[0].Record)
		return harness.Unless(harness.Contains(record, began), "the record is %s", record)
	})
}
