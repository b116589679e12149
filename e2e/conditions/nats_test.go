//go:build long

package conditions_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
)

// checkNATSQuickly is monitorQuickly for the checks of NATS too.
func checkNATSQuickly(t *testing.T) {
	monitorQuickly(t)
	sitetest.SetTimeouts(t, func(to *program.Timeouts) { to.NATSCheck = 200 * time.Millisecond })
}

// What a node has demanded of an external cluster at its start ceases to hold while it runs.
func TestConditionsOfAnExternalCluster(t *testing.T) {
	t.Parallel()
	checkNATSQuickly(t)
	all := harness.InstallCluster(t, "east")
	all.StartNATS()
	i, other := all[0], all[2]
	i.Process = i.Serve("serve", "--nats-url", i.URL(), "--nats-ca", i.CA, "--nats-monitor", i.Settings["TIDEMARK_NATS_MONITOR_URL"],
		"--durability", "quorum", "--creds", i.Seed("node"), "--nbd", "unix:"+i.Socket, "--http", i.HTTP)
	i.AwaitReady(t)
	createWritten(i.Site, "vms/a/disk")
	o, server := observe(t, i.Site), "nats "+other.MonitorURL()

	other.Server.Kill()
	o.expect(condition.ServerSilent, server)
	o.remedy(condition.ServerSilent, server, byHand("start that NATS server", func() { other.RestartNATS(false) }))
	o.expect(condition.ServerNotSyncing, server)
	o.remedy(condition.ServerNotSyncing, server, byHand("correct that setting", func() { other.RestartNATS(true) }))

	name := events.DirectoryName{Pool: "vms", Path: "/a"}
	journal := events.JournalStream(name, harness.Query[struct{ ID events.DirectoryID }](i.Site, "dir", "info", name.String()).ID)
	js, err := jetstream.New(i.Visit(t, i.Key("node")).Nc)
	if err != nil {
		t.Fatal(err)
	}
	setReplicas := func(n int) {
		harness.Await(t, harness.WaitTimeout, "the journal is edited", func() error {
			stream, err := js.Stream(t.Context(), journal)
			if err == nil {
				config := stream.CachedInfo().Config
				config.Replicas = n
				_, err = js.UpdateStream(t.Context(), config)
			}
			return err
		})
	}
	setReplicas(1)
	o.expect(condition.StreamUnsafe, "stream "+journal)
	o.remedy(condition.StreamUnsafe, "stream "+journal, byHand("change them back", func() { setReplicas(3) }))
}

func TestConditionOfADeadGate(t *testing.T) {
	t.Parallel()
	monitorQuickly(t)
	i := harness.Install(t, "east")
	i.Write("nats/users.txt", harness.RunCommand(t, nil, "access", "key", i.Seed("operator"), i.Seed("node"), i.Seed("gate")).Stdout)
	i.RenderUsers()
	i.StartNATS()
	i.Gate = i.RunUnit("tidemark-gate.service")
	i.Process = i.Serve("serve", "--nats-url", i.URL(), "--nats-monitor", "http://"+i.Monitor, "--creds", i.Seed("node"), "--nbd", "unix:"+i.Socket, "--http", i.HTTP)
	i.AwaitReady(t)
	createWritten(i.Site, "vms/a/disk")
	i.Invite(t, "monitor")
	i.AwaitNoAttention()
	o := observe(t, i.Site)
	i.Gate.Kill()
	o.expect(condition.GateDown, "nats")
	o.remedy(condition.GateDown, "nats", byHand("start tidemark-gate.service", func() { i.Gate = i.RunUnit("tidemark-gate.service") }))
}

// The journal service still asks for each sync, and the restarted process answers without one.
func TestConditionOfAnEmbedderThatNoLongerSyncs(t *testing.T) {
	t.Parallel()
	checkNATSQuickly(t)
	s := harness.NewSite(t, "east")
	embed := func(durability string) {
		s.Process = s.Serve("nats", "--services", "policy,notifier", "--nats-listen", s.NATS, "--http", s.HTTP, "--durability", durability)
		s.AwaitReady(t)
	}
	embed("sync")
	s.Serve("hosts", "--services", "journal,replayer", "--nats-url", s.URL(), "--nbd", "unix:"+s.Socket, "--http", "").AwaitReady(t)
	o := observe(t, s)
	s.Terminate()
	embed("relaxed")
	o.expect(condition.ServerNotSyncing, "nats "+s.URL())
	s.Terminate()
	embed("sync")
	o.expectEnded(condition.ServerNotSyncing, "nats "+s.URL())
}
