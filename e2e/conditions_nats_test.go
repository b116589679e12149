//go:build long

package e2e_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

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
	all := installCluster(t, "east")
	all.startNATS()
	i, other := all[0], all[2]
	i.process = i.serve("serve", "--nats-url", i.url(), "--nats-ca", i.ca, "--nats-monitor", i.settings["TIDEMARK_NATS_MONITOR_URL"],
		"--durability", "quorum", "--creds", i.seed("node"), "--nbd", "unix:"+i.socket, "--http", i.http)
	i.awaitReady(t)
	i.createWritten("vms/a/disk")
	o, server := observe(t, i.site), "nats "+other.monitorURL()

	other.server.kill()
	o.expect(condition.ServerSilent, server)
	o.remedy(condition.ServerSilent, server, byHand("start that NATS server", func() { other.restartNATS(false) }))
	o.expect(condition.ServerNotSyncing, server)
	o.remedy(condition.ServerNotSyncing, server, byHand("correct that setting", func() { other.restartNATS(true) }))

	name := events.DirectoryName{Pool: "vms", Path: "/a"}
	journal := events.JournalStream(name, query[struct{ ID events.DirectoryID }](i.site, "dir", "info", name.String()).ID)
	js, err := jetstream.New(i.visit(t, i.key("node")).nc)
	if err != nil {
		t.Fatal(err)
	}
	setReplicas := func(n int) {
		await(t, waitTimeout, "the journal is edited", func() error {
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

// The journal service still asks for each sync, and the restarted process answers without one.
func TestConditionOfAnEmbedderThatNoLongerSyncs(t *testing.T) {
	t.Parallel()
	checkNATSQuickly(t)
	s := newSite(t, "east")
	embed := func(durability string) {
		s.process = s.serve("nats", "--services", "policy,notifier", "--nats-listen", s.nats, "--http", s.http, "--durability", durability)
		s.awaitReady(t)
	}
	embed("sync")
	s.serve("hosts", "--services", "journal,replayer", "--nats-url", s.url(), "--nbd", "unix:"+s.socket, "--http", "").awaitReady(t)
	o := observe(t, s)
	s.terminate()
	embed("relaxed")
	o.expect(condition.ServerNotSyncing, "nats "+s.url())
	s.terminate()
	embed("sync")
	o.expectEnded(condition.ServerNotSyncing, "nats "+s.url())
}
