//go:build medium || long

package access_test

import (
	"os"
	"path/filepath"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

func awaitLogged(t *testing.T, log, text string) {
	t.Helper()
	harness.Await(t, harness.WaitTimeout, log+" says "+text, func() error {
		all, err := os.ReadFile(log)
		return harness.Unless(err == nil && harness.Contains(string(all), text), "%v: %s", err, all)
	})
}

func TestNodeGatewayAndPeerStayOutOfAnotherSite(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := harness.StartSite(t, "east"), harness.StartSite(t, "west")
	east.CreateImage("vms/a/disk", "1MiB")
	harness.Peers(t, "vms", east, west)
	west.Must("mirror", "add", "vms/a")
	harness.AwaitMirrored(t, west, "vms/a")
	nodeLog := filepath.Join(t.TempDir(), "e2.log")
	node := harness.StartProcess(t, "e2", nodeLog, harness.Program, "serve", "--data", t.TempDir(), "--node", "e2",
		"--nats-url", east.URL(), "--nbd", "unix:"+east.Socket+"2", "--http", "")
	node.AwaitReady(t)
	g := harness.StartGateway(t, []string{east.URL()})
	harness.HangUp(g.Dial("vms/a/disk"))

	harness.OwnContexts(t)
	if r := harness.RunCommand(t, nil, "context", "add", "east", "--nats-url", east.URL()); r.Code != 0 {
		t.Fatal(r)
	}

	east.Terminate()
	other := harness.NewSite(t, "other")
	other.NATS = east.NATS
	other.Start()
	other.CreateImage("vms/a/disk", "1MiB")
	if r := harness.RunCommand(t, nil, "--context", "east", "pool", "create", "oops"); r.Code == 0 || !harness.Contains(r.Stderr, "another site") {
		t.Error(r)
	}
	awaitLogged(t, nodeLog, "stays down until its own site is back")
	awaitLogged(t, g.Log, "another site has taken a site's address")
	harness.Await(t, harness.WaitTimeout, "the replica names the other site", func() error {
		status := west.Run("mirror", "status", "vms/a", "-o", "json").Stdout
		return harness.Unless(harness.Contains(status, "another site ("), "%s", status)
	})
	if nodes := other.Must("mirror", "distribution", "vms"); harness.Contains(nodes, "\ne2 ") {
		t.Errorf("the node has joined the other site:\n%s", nodes)
	}

	other.Terminate()
	east.Start()
	harness.HangUp(g.Dial("vms/a/disk"))
	harness.AwaitMirrored(t, west, "vms/a")
	east.Logs, west.Logs, other.Logs = nil, nil, nil // they report the wrong site
}

// The other site has the same name and the same keys, so only its identity tells it apart.
func TestServicesAndGateStayOutOfAnotherSite(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, other := harness.Install(t, "east"), harness.Install(t, "east")
	harness.RunTool(t, "", "cp", "-a", east.Etc+"/.", other.Etc)
	other.StartAll()
	other.StopAll()
	east.StartAll()
	east.Invite(t, "monitor") // the gate knows its site by then
	east.Server.Stop(t)
	other.NATS = east.NATS
	other.StartNATS()
	for _, part := range append([]string{"gate"}, harness.Services...) {
		awaitLogged(t, filepath.Join(east.Dir, "tidemark-"+part+".log"), "stays down until its own site is back")
	}

	east.Gate.Kill()
	east.Gate = east.RunUnit("tidemark-gate.service")
	awaitLogged(t, filepath.Join(east.Dir, "tidemark-gate.log"), "if that is your new site")
	other.Server.Stop(t)
	east.StartNATS()
	east.Gate = east.RunUnit("tidemark-gate.service")
	harness.Await(t, harness.WaitTimeout, "the services are back", func() error {
		r := east.Run("pool", "list")
		return harness.Unless(r.Code == 0, "%v", r)
	})
	east.Logs = nil // they report the wrong site
}
