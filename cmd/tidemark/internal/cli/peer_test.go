package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// neighbour is a site that admits only known users.
type neighbour struct {
	t    *testing.T
	data string
	*serving
}

func startNeighbour(t *testing.T, name string) *neighbour {
	t.Helper()
	g := &neighbour{t: t, data: t.TempDir()}
	g.start(name)
	return g
}

func (g *neighbour) start(name string, args ...string) {
	g.t.Helper()
	g.serving = startServe(g.t, append([]string{"--auth", "--data", g.data, "--site", name, "--node", name + "1"}, args...)...)
}

func (g *neighbour) says(in string, args ...string) (int, string, string) {
	return tidemark(g.t, in, append(args, "--nats-url", g.values["nats"], "--creds", filepath.Join(g.data, "operator.nk"))...)
}

func (g *neighbour) must(in string, args ...string) string {
	g.t.Helper()
	code, out, messages := g.says(in, args...)
	if code != 0 {
		g.t.Fatalf("%v: exit code %d: %s", args, code, messages)
	}
	return out
}

func (g *neighbour) eventually(what, text string, there bool, args ...string) {
	g.t.Helper()
	sitetest.Eventually(g.t, what, func() bool {
		_, out, _ := g.says("", args...)
		return out != "" && strings.Contains(out, text) == there
	})
}

// Two sites that let only users in stay peers when one has moved, and end it together: the journal of the one
// waits no more for the replica of the other.
func TestPeersStayInTouch(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := startNeighbour(t, "east"), startNeighbour(t, "west")
	for _, g := range []*neighbour{east, west} {
		g.must("", "pool", "create", "p")
	}
	east.must("", "image", "create", "p/x/disk", "--size", "1MiB")
	west.must(east.must("", "mirror", "peer", "create-token", "p"), "mirror", "peer", "import-token", "p")
	west.must("", "mirror", "add", "p/x")
	west.eventually("east is followed", "replaying", true, "mirror", "status", "p/x")
	west.eventually("east is reached", " reachable ", true, "mirror", "peer", "list", "p")

	before := east.values["nats"]
	east.stop(t)
	east.start("east")
	if east.values["nats"] == before {
		t.Skip("the system gave it the same port again")
	}
	west.eventually("its new address is known", east.values["nats"], true, "mirror", "peer", "list", "p", "-o", "json")
	east.must("", "image", "create", "p/x/more", "--size", "1MiB")
	west.eventually("it is followed there", "p/x/more", true, "image", "list", "p/x")

	east.eventually("its journal knows the replica", "west.west1", true, "journal", "status", "p/x")
	west.must("", "mirror", "peer", "remove", "p", "east")
	east.eventually("its journal waits for it no more", "west.west1", false, "journal", "status", "p/x")
	east.eventually("it says who ended it", "site west ended the mirroring", true, "mirror", "peer", "list", "p")
}

// A site that has moved is found, although the first pool in its hello is no longer shared and it could not be notified
// of that at its old address.
func TestPeerMovesWhileAPoolIsNoLongerShared(t *testing.T) {
	east, west := startNeighbour(t, "east"), startNeighbour(t, "west")
	for _, pool := range []string{"a", "b"} {
		east.must("", "pool", "create", pool)
		west.must("", "pool", "create", pool)
		west.must(east.must("", "mirror", "peer", "create-token", pool), "mirror", "peer", "import-token", pool)
	}
	before := west.values["nats"]
	west.stop(t)
	east.must("", "mirror", "peer", "remove", "a", "west")
	west.start("west")
	if west.values["nats"] == before {
		t.Skip("the system gave it the same port again")
	}
	east.eventually("its new address is known", west.values["nats"], true, "mirror", "peer", "list", "b", "-o", "json")
	west.eventually("it knows who ended the other pool", "site east ended the mirroring", true, "mirror", "peer", "list", "a")
}
