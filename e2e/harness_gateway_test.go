package e2e_test

import (
	"cmp"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/internal/nbd/nbdclient"
)

// gateway is one `tidemark gateway`. It keeps its folder, socket and flags over restarts.
type gateway struct {
	t      testing.TB
	dir    string
	socket string
	flags  []string
	binary string   // empty: the program under test
	within []string // as for a site
	held   *os.File // the listening socket, if the test holds it
	*process
}

// newGateway makes a gateway that has not been started. Each of urls names one site: [site.url] or [cluster.url].
func newGateway(t testing.TB, urls []string, flags ...string) *gateway {
	t.Helper()
	g := &gateway{t: t, dir: shortDir(t), flags: slices.Clone(flags)}
	g.socket = filepath.Join(g.dir, "nbd")
	for _, url := range urls {
		g.flags = append(g.flags, "--nats-url", url)
	}
	t.Cleanup(func() {
		if g.process != nil {
			checkLog(t, "gateway", g.log)
		}
	})
	return g
}

// startGateway starts a gateway and waits until it listens.
func startGateway(t testing.TB, urls []string, flags ...string) *gateway {
	t.Helper()
	g := newGateway(t, urls, flags...)
	g.start()
	return g
}

// url names all nodes of a cluster, as a gateway is told of them.
func (c *cluster) url() string {
	var all []string
	for _, node := range c.nodes {
		all = append(all, node.url())
	}
	return strings.Join(all, ",")
}

// holdSocket makes the test the gateway's supervisor: it listens, and passes the socket to every start as systemd does.
func (g *gateway) holdSocket() {
	g.t.Helper()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: g.socket, Net: "unix"})
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { _, _ = l.Close(), g.held.Close() }) // nothing is written to either
	if g.held, err = l.File(); err != nil {
		g.t.Fatal(err)
	}
}

func (g *gateway) data() string { return filepath.Join(g.dir, "data") }

// start runs the gateway, for the first time or after kill or terminate, and waits until it listens.
func (g *gateway) start() {
	g.t.Helper()
	program := cmp.Or(g.binary, tidemark)
	args := append([]string{"gateway", "--data", g.data()}, g.flags...)
	command := slices.Concat(g.within, []string{program}, args, []string{"--nbd", "unix:" + g.socket})
	cmd := exec.Command(command[0], command[1:]...)
	if g.held != nil {
		// Only the child knows its pid before the program runs.
		cmd = exec.Command("sh", append([]string{"-c", `LISTEN_FDS=1 LISTEN_PID=$$ exec "$0" "$@"`, program}, args...)...)
		cmd.ExtraFiles = []*os.File{g.held}
	}
	cmd.Env = withTimeouts(g.t, false)
	g.process = startCommand(g.t, "gateway", filepath.Join(g.dir, "gateway.log"), cmd)
	g.awaitReady(g.t)
}

// terminate stops the gateway in order; it must say that everything is safe.
func (g *gateway) terminate() {
	g.t.Helper()
	g.exports().terminate()
}

// exports returns what reads and writes the gateway's exports like those of a site: for load.start, digest and the like.
func (g *gateway) exports() *site {
	return &site{t: g.t, name: "gateway", socket: g.socket, process: g.process}
}

// dial opens an image through the gateway.
func (g *gateway) dial(image string) *nbdclient.Conn {
	g.t.Helper()
	return g.exports().dial(image)
}

// uri names an export for programs that take NBD URIs.
func (g *gateway) uri(image string) string { return g.exports().uri(image) }
