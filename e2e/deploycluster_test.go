package e2e_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// hosts are the three hosts of a site on an external NATS cluster, as docs/guides/own-nats.md installs them.
type hosts []*installation

func installCluster(t *testing.T, name string) (all hosts) {
	t.Helper()
	var urls, monitors, routes []string
	for range 3 {
		i := install(t, name)
		all = append(all, i)
		urls, monitors, routes = append(urls, "tls://"+i.nats), append(monitors, i.monitorURL()), append(routes, sitetest.FreeAddress(t))
	}
	first := all[0]
	first.write("nats/users.txt", first.read("nats/users.txt")+runCommand(t, nil, "access", "key", first.seed("node")).stdout)
	first.renderUsers()
	first.write("nats/listen.conf", first.read("nats/listen-cluster.conf"))
	writeCertificate(t, first.certificate())
	for n, i := range all {
		if i != first {
			runTool(t, "", "cp", "-a", first.etc+"/.", i.etc)
		}
		i.ca = i.certificate()
		i.settings = map[string]string{
			"TIDEMARK_NODE": fmt.Sprint("n", n+1), "TIDEMARK_NATS_NAME": fmt.Sprint("s", n+1),
			"TIDEMARK_NATS_URL": strings.Join(urls, ","), "TIDEMARK_NATS_MONITOR_URL": strings.Join(monitors, ","),
			"TIDEMARK_NATS_CLUSTER_LISTEN": routes[n], "TIDEMARK_NATS_ROUTES": "[nats://" + strings.Join(routes, ",nats://") + "]",
			"TIDEMARK_NATS_CLUSTER_CA": i.certificate(),
		}
		for _, service := range services {
			i.settings["TIDEMARK_"+strings.ToUpper(service)+"_FLAGS"] = "--durability quorum"
		}
	}
	return all
}

func (i *installation) monitorURL() string { return "http://" + i.monitor }

func (i *installation) read(name string) string {
	i.t.Helper()
	text, err := os.ReadFile(filepath.Join(i.etc, name))
	if err != nil {
		i.t.Fatal(err)
	}
	return string(text)
}

// startNATS starts the servers together: alone, none would get healthy.
func (all hosts) startNATS() {
	for _, i := range all {
		i.server = i.runUnit("tidemark-nats.service")
	}
	for _, i := range all {
		await(i.t, waitTimeout, "a NATS server of the cluster", func() error {
			response, err := http.Get(i.monitorURL() + "/healthz")
			if err != nil {
				return err
			}
			_ = response.Body.Close() // only its status counts
			return unless(response.StatusCode == http.StatusOK, "it answers %s", response.Status)
		})
	}
}

// restartNATS starts a host's server again, which then syncs each message or not.
func (i *installation) restartNATS(syncs bool) {
	i.t.Helper()
	i.server.kill()
	const on, off = "\n  sync_interval: always", "\n  # sync_interval: always"
	text := strings.Replace(i.read("nats/nats-server.conf"), off, on, 1)
	if !syncs {
		text = strings.Replace(text, on, off, 1)
	}
	i.write("nats/nats-server.conf", text)
	i.startNATS()
}

// awaitCritical waits until status has a critical condition of a subject.
func (s *site) awaitCritical(name condition.Name, subject string) {
	s.t.Helper()
	await(s.t, waitTimeout, "status shows "+string(name), func() error {
		status, err := try[struct{ Attention []overview.Attention }](s, "status")
		return unless(slices.ContainsFunc(status.Attention, func(a overview.Attention) bool {
			return a.Condition == name && a.What == subject && a.Severity == condition.Critical
		}), "%+v, %v", status.Attention, err)
	})
}

// TestDeployedNATSCluster runs every unit at three hosts, and loses the host that owns a directory.
func TestDeployedNATSCluster(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	all := installCluster(t, "east")
	all.startNATS()
	c := &cluster{t: t}
	for _, i := range all {
		i.startServices()
		c.nodes = append(c.nodes, i.site)
	}
	all[0].createImage(clusterImage, "8MiB")
	c.keepThrice(clusterDirectory)
	all[0].awaitNoAttention()
	if status := all[0].must("status", "--all"); !contains(status, "quorum") {
		t.Errorf("the durability is not quorum:\n%s", status)
	}
	owner := c.owner(clusterImage, c.nodes...)
	c.flushBlock(owner)

	lost, others := all[slices.Index(c.nodes, owner)], c.but(owner)
	lost.killAll()
	if !c.owner(clusterImage, others...).hasBlock(clusterImage) {
		t.Error("the flushed block is lost")
	}
	others[0].awaitCritical(condition.ServerSilent, "nats "+lost.monitorURL())
	lost.startAll()
	others[0].awaitNoAttention()

	lost.restartNATS(false)
	others[0].awaitCritical(condition.ServerNotSyncing, "nats "+lost.monitorURL())
	c.flushBlock(c.nodes...)
}
