package earlier_test

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/cluster/earlier"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// connect connects to a site under a name, and subscribes to subjects.
func connect(t *testing.T, s *sitetest.Site, name string, subjects ...string) {
	t.Helper()
	nc, err := nats.Connect("", s.Server.InProcess(), nats.Name(name))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	for _, subject := range subjects {
		if _, err := nc.SubscribeSync(subject); err != nil {
			t.Fatal(err)
		}
	}
	if err := nc.Flush(); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyServicesOfEarlierReleasesAreFound(t *testing.T) {
	s := sitetest.Start(t, "east")
	expect := func(live []string, want ...string) {
		t.Helper()
		got, err := earlier.Processes(t.Context(), s.Bus.Conn(), live)
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("%q, %v; want %q", got, err, want)
		}
	}
	connect(t, s, earlier.NodeConnection("a"), api.HostSubjects)
	connect(t, s, "tidemark command", "_INBOX.1")
	connect(t, s, "tidemark client hypervisor", "_INBOX.2")
	connect(t, s, "tidemark gate")
	connect(t, s, "NATS CLI", ">")
	expect([]string{"a"})
	expect([]string{"a", "b"}, "perhaps node b (not connected)")

	connect(t, s, "tidemark b", api.HostSubjects)
	connect(t, s, "tidemark b", api.WebhookList.Subject())
	connect(t, s, "tidemark a", api.SiteInfo.Subject()) // a policy service beside the upgraded hosts
	expect([]string{"a", "b"}, "node a", "node b")
}

func TestTheGateOfAnEarlierReleaseIsFound(t *testing.T) {
	s := sitetest.Start(t, "east")
	nc, err := nats.Connect(s.Server.URL(), nats.Name("tidemark access"))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	got, err := earlier.Processes(t.Context(), s.Bus.Conn(), nil)
	if want := []string{"the gate at 127.0.0.1"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
}

func TestAllServersOfAClusterAreAsked(t *testing.T) {
	tier.Medium(t)
	nodes := sitetest.StartCluster(t, "east", 3)
	connect(t, nodes[1], "tidemark b", api.SiteInfo.Subject())
	connect(t, nodes[2], "tidemark c", api.WebhookList.Subject())
	sitetest.Eventually(t, "both nodes are found", func() bool {
		got, _ := earlier.Processes(t.Context(), nodes[0].Bus.Conn(), nil)
		return slices.Equal(got, []string{"node b", "node c"})
	})
}
