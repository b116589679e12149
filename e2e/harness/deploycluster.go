package harness

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// Hosts are the three hosts of a site on an external NATS cluster, as docs/guides/own-nats.md installs them.
type Hosts []*Installation

func InstallCluster(t *testing.T, name string) (all Hosts) {
	t.Helper()
	var urls, monitors, routes []string
	for range 3 {
		i := Install(t, name)
		all = append(all, i)
		urls, monitors, routes = append(urls, "tls://"+i.NATS), append(monitors, i.MonitorURL()), append(routes, sitetest.FreeAddress(t))
	}
	first := all[0]
	first.Write("nats/users.txt", first.read("nats/users.txt")+RunCommand(t, nil, "access", "key", first.Seed("node")).Stdout)
	first.RenderUsers()
	first.Write("nats/listen.conf", first.read("nats/listen-cluster.conf"))
	writeCertificate(t, first.certificate())
	for n, i := range all {
		if i != first {
			RunTool(t, "", "cp", "-a", first.Etc+"/.", i.Etc)
		}
		i.CA = i.certificate()
		i.Settings = map[string]string{
			"TIDEMARK_NODE": fmt.Sprint("n", n+1), "TIDEMARK_NATS_NAME": fmt.Sprint("s", n+1),
			"TIDEMARK_NATS_URL": strings.Join(urls, ","), "TIDEMARK_NATS_MONITOR_URL": strings.Join(monitors, ","),
			"TIDEMARK_NATS_CLUSTER_LISTEN": routes[n], "TIDEMARK_NATS_ROUTES": "[nats://" + strings.Join(routes, ",nats://") + "]",
			"TIDEMARK_NATS_CLUSTER_CA": i.certificate(),
		}
		for _, service := range Services {
			i.Settings["TIDEMARK_"+strings.ToUpper(service)+"_FLAGS"] = "--durability quorum"
		}
	}
	return all
}

func (i *Installation) MonitorURL() string { return "http://" + i.Monitor }

func (i *Installation) read(name string) string {
	i.T.Helper()
	text, err := os.ReadFile(filepath.Join(i.Etc, name))
	if err != nil {
		i.T.Fatal(err)
	}
	return string(text)
}

// StartNATS starts the servers together: alone, none would get healthy.
func (all Hosts) StartNATS() {
	for _, i := range all {
		i.Server = i.RunUnit("tidemark-nats.service")
	}
	for _, i := range all {
		Await(i.T, WaitTimeout, "a NATS server of the cluster", func() error {
			response, err := http.Get(i.MonitorURL() + "/healthz")
			if err != nil {
				return err
			}
			_ = response.Body.Close() // only its status counts
			return Unless(response.StatusCode == http.StatusOK, "it answers %s", response.Status)
		})
	}
}

// RestartNATS starts a host's server again, which then syncs each message or not.
func (i *Installation) RestartNATS(syncs bool) {
	i.T.Helper()
	i.Server.Kill()
	const on, off = "\n  sync_interval: always", "\n  # sync_interval: always"
	text := strings.Replace(i.read("nats/nats-server.conf"), off, on, 1)
	if !syncs {
		text = strings.Replace(text, on, off, 1)
	}
	i.Write("nats/nats-server.conf", text)
	i.StartNATS()
}
