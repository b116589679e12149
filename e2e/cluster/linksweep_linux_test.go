//go:build medium || long

package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
)

const (
	// linkSweepVariable is "sample", "all", or names of cases with commas between them. Without it the sweep is skipped.
	linkSweepVariable = "TIDEMARK_SWEEP"
	// A sample has whole rounds, because the eight cases of a round take no longer than one.
	linkSampleRounds = 6
	// linkPauseMax is far above an election and a take-over, and below the minute for which a blocked socket can hang.
	linkPauseMax = 45 * time.Second
)

// linkCase is a set of cut links among three nodes and g, the host of a gateway. See [partition] for the letters.
type linkCase struct {
	nodeCuts, hostCuts []string
	start              rune // the node to which the gateway is connected before the cut
}

// String returns a name like op-or-gp@o.
func (c linkCase) String() string {
	return fmt.Sprintf("%s@%c", strings.Join(slices.Concat(c.nodeCuts, c.hostCuts), "-"), c.start)
}

// round is the same for all cases that can run at once, each at a host of its own.
func (c linkCase) round() string { return linkCase{nodeCuts: c.nodeCuts, start: c.start}.String() }

// allLinkCases returns every combination of cut links. A start at r would only swap the letters p and r.
func allLinkCases() (all []linkCase) {
	subsets := func(links ...string) [][]string {
		sets := [][]string{nil}
		for _, link := range links {
			for _, set := range sets {
				sets = append(sets, append(slices.Clone(set), link))
			}
		}
		return sets
	}
	for _, nodeCuts := range subsets("op", "or", "pr") {
		for _, hostCuts := range subsets("go", "gp", "gr") {
			all = append(all, linkCase{nodeCuts, hostCuts, 'o'}, linkCase{nodeCuts, hostCuts, 'p'})
		}
	}
	return all
}

// TestLinkSweep cuts the links among three nodes and a gateway in every combination.
func TestLinkSweep(t *testing.T) {
	cases, chosen := allLinkCases(), os.Getenv(linkSweepVariable)
	switch chosen {
	case "":
		t.Skipf("%s is not set", linkSweepVariable)
	case "all":
	case "sample":
		random, rounds := seeded.Rand(t), map[string]bool{}
		for len(rounds) < linkSampleRounds {
			rounds[cases[random.IntN(len(cases))].round()] = true
		}
		cases = slices.DeleteFunc(cases, func(c linkCase) bool { return !rounds[c.round()] })
	default:
		names := strings.Split(chosen, ",")
		cases = slices.DeleteFunc(cases, func(c linkCase) bool { return !slices.Contains(names, c.String()) })
		if len(cases) != len(names) {
			t.Fatalf("%s=%s: name each case by some of op-or-pr-go-gp-gr, in that order, and then @o or @p", linkSweepVariable, chosen)
		}
	}
	sitetest.ProductionTimeouts(t)
	runLinkCases(t, cases)
}

// guestHost is a host with a gateway, whose guest writes to an image of its own.
type guestHost struct {
	*harness.Machine
	gateway *harness.Gateway
	guest   *harness.Writing
}

// closedImage is in a directory that the gateways have served, and that no guest keeps open.
const closedImage = "vms/closed/disk"

func (h guestHost) openAndClose(t *testing.T) {
	if err := h.gateway.Dial(closedImage).Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// runLinkCases cuts and heals links while guests write. No guest may get an error or lose a write. Whenever a host reaches
// a node through which the owner answers, its guest goes on and its commands work. Status reports the broken links.
func runLinkCases(t *testing.T, cases []linkCase) {
	rounds, width := map[string][]linkCase{}, 0
	for _, c := range cases {
		rounds[c.round()] = append(rounds[c.round()], c)
		width = max(width, len(rounds[c.round()]))
	}
	n := harness.NewPartition(t, width)
	n.Nodes['o'].CreateImage(closedImage, "1MiB")
	n.Cluster.KeepThrice(path.Dir(closedImage))
	var hosts []guestHost
	for i, m := range n.Hosts {
		image, g := fmt.Sprint(harness.ClusterDirectory, "/guest", i), harness.NewGateway(t, []string{n.Cluster.URL()}, "--cache", []string{"none", "writeback"}[i%2])
		n.Nodes['o'].CreateImage(image, "4MiB")
		g.Within = m.Inside()
		g.Start()
		l := harness.NewLoad(t, 4<<20, image)
		l.Pace, l.Timeout = 400*time.Millisecond, time.Hour
		hosts = append(hosts, guestHost{m, g, l.Start(g.Exports())})
		hosts[i].openAndClose(t)
	}
	order := slices.Sorted(maps.Keys(rounds))
	seeded.Rand(t).Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	for i, round := range order {
		runRound(n, i, hosts, rounds[round])
	}
	for _, h := range hosts {
		h.guest.End()
		h.guest.Load.DemandComplete(h.gateway.Exports())
	}
}

// runRound runs the cases of one round, each at the host with its index.
func runRound(n *harness.Partition, number int, all []guestHost, cases []linkCase) {
	n.T.Logf("round %d: %v", number, cases)
	n.NameNodes()
	hosts := all[:len(cases)]
	for _, h := range hosts {
		n.ConnectTo(h.Machine, cases[0].start)
	}
	awaitFlushes(n, hosts)
	began := time.Now()
	n.CutNodes(cases[0].nodeCuts...)
	for i, c := range cases {
		for _, link := range c.hostCuts {
			n.Cut(hosts[i].Machine, n.Nodes[rune(link[1])])
		}
	}
	n.AwaitBrokenLinks()
	reaching := func(image string) []guestHost {
		owner := n.Owner(image)
		return slices.DeleteFunc(slices.Clone(hosts), func(h guestHost) bool { return !n.Reaches(h.Machine, owner) })
	}
	served := reaching(harness.ClusterImage)
	awaitFlushes(n, served)
	if time.Since(began) > linkPauseMax {
		n.T.Errorf("round %d: the guests have paused for more than %v", number, linkPauseMax)
	}
	n.T.Logf("round %d: the %d guests that can reach the owner have gone on after %.1fs", number, len(served), time.Since(began).Seconds())
	for _, h := range served {
		n.MustFrom(h.Machine, "snap", "create", fmt.Sprint(h.guest.Load.Images[0], "@round", number))
	}
	if able := reaching(closedImage); len(able) > 0 {
		able[seeded.Rand(n.T).IntN(len(able))].openAndClose(n.T)
	}
	n.Heal()
	n.AwaitBrokenLinks()
	awaitFlushes(n, all)
	n.Cluster.AwaitWhole(harness.ClusterDirectory)
}

// awaitFlushes waits until the owner has answered a flush through each host's gateway, and the guests write on. A
// cache would answer writes without an owner.
func awaitFlushes(n *harness.Partition, hosts []guestHost) {
	targets := make([]int64, len(hosts))
	for i, h := range hosts {
		targets[i] = h.guest.Acked.Load() + harness.WritersPerImage + 1
	}
	for i, h := range hosts {
		conn := h.gateway.Dial(h.guest.Load.Images[0])
		ctx, cancel := context.WithTimeout(n.T.Context(), harness.WaitTimeout)
		err := errors.Join(h.guest.Load.Flush(ctx, conn), conn.Close(ctx))
		if cancel(); err != nil {
			n.T.Fatalf("flush at host %d: %v", slices.Index(n.Hosts, h.Machine), err)
		}
		h.guest.AwaitWrites(targets[i] - h.guest.Acked.Load())
	}
}
