package harness

import (
	"bytes"
	"cmp"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/nbd/nbdclient"
)

// Gateway is one `tidemark gateway`. It keeps its folder, socket and flags over restarts.
type Gateway struct {
	T      testing.TB
	Dir    string
	Socket string
	Flags  []string
	Binary string   // empty: the program under test
	Within []string // as for a site
	held   *os.File // the listening socket, if the test holds it
	*Process
}

// NewGateway makes a gateway that has not been started. Each of urls names one site: [site.url] or [cluster.url].
func NewGateway(t testing.TB, urls []string, flags ...string) *Gateway {
	t.Helper()
	g := &Gateway{T: t, Dir: ShortDir(t), Flags: slices.Clone(flags)}
	g.Socket = filepath.Join(g.Dir, "nbd")
	for _, url := range urls {
		g.Flags = append(g.Flags, "--nats-url", url)
	}
	t.Cleanup(func() {
		if g.Process != nil {
			CheckLog(t, "gateway", g.Log)
		}
	})
	return g
}

// StartGateway starts a gateway and waits until it listens.
func StartGateway(t testing.TB, urls []string, flags ...string) *Gateway {
	t.Helper()
	g := NewGateway(t, urls, flags...)
	g.Start()
	return g
}

// URL names all nodes of a cluster, as a gateway is told of them.
func (c *Cluster) URL() string {
	var all []string
	for _, node := range c.Nodes {
		all = append(all, node.URL())
	}
	return strings.Join(all, ",")
}

// HoldSocket makes the test the gateway's supervisor: it listens, and passes the socket to every start as systemd does.
func (g *Gateway) HoldSocket() {
	g.T.Helper()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: g.Socket, Net: "unix"})
	if err != nil {
		g.T.Fatal(err)
	}
	g.T.Cleanup(func() { _, _ = l.Close(), g.held.Close() }) // nothing is written to either
	if g.held, err = l.File(); err != nil {
		g.T.Fatal(err)
	}
}

func (g *Gateway) Data() string { return filepath.Join(g.Dir, "data") }

// Start runs the gateway, for the first time or after kill or terminate, and waits until it listens.
func (g *Gateway) Start() {
	g.T.Helper()
	program := cmp.Or(g.Binary, Program)
	args := append([]string{"gateway", "--data", g.Data()}, g.Flags...)
	command := slices.Concat(g.Within, []string{program}, args, []string{"--nbd", "unix:" + g.Socket})
	cmd := exec.Command(command[0], command[1:]...)
	if g.held != nil {
		// Only the child knows its pid before the program runs.
		cmd = exec.Command("sh", append([]string{"-c", `LISTEN_FDS=1 LISTEN_PID=$$ exec "$0" "$@"`, program}, args...)...)
		cmd.ExtraFiles = []*os.File{g.held}
	}
	cmd.Env = WithTimeouts(g.T, false)
	g.Process = StartCommand(g.T, "gateway", filepath.Join(g.Dir, "gateway.log"), cmd)
	g.AwaitReady(g.T)
}

// Terminate stops the gateway in order; it must say that everything is safe.
func (g *Gateway) Terminate() {
	g.T.Helper()
	g.Exports().Terminate()
}

// Exports returns what reads and writes the gateway's exports like those of a site: for load.start, digest and the like.
func (g *Gateway) Exports() *Site {
	return &Site{T: g.T, Name: "gateway", Socket: g.Socket, Process: g.Process}
}

// Dial opens an image through the gateway.
func (g *Gateway) Dial(image string) *nbdclient.Conn {
	g.T.Helper()
	return g.Exports().Dial(image)
}

// URI names an export for programs that take NBD URIs.
func (g *Gateway) URI(image string) string { return g.Exports().URI(image) }

const (
	GuestImage = GuestDirectory + "/disk"
	// OwnerMissed is what a gateway logs when it has lost its pipe and finds no other.
	OwnerMissed = "requests wait for the directory's owner"
)

const (
	GuestDirectory = "vms/prod"
	GuestPace      = 25 * time.Millisecond
)

// Logged counts a text in the gateway's log.
func (g *Gateway) Logged(text string) int {
	log, _ := os.ReadFile(g.Log) // then it is not there
	return bytes.Count(log, []byte(text))
}

func (g *Gateway) AwaitLogged(text string, times int) {
	g.T.Helper()
	AwaitEvery(g.T, 4*FastPoll, WaitTimeout, "the gateway logs "+text, func() error { return Unless(g.Logged(text) >= times, "it has not") })
}
