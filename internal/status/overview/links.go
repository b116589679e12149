package overview

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/nats-io/nats.go"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// fetchServerReports returns the report of each embedded NATS server, which includes its links to the other servers. A
// server that is cut off from the cluster answers only over a direct connection. So if the first reports do not show a
// fully linked cluster, the function also asks through each other server whose address nc knows.
func fetchServerReports(ctx context.Context, nc *nats.Conn) ([]api.DamagedBlocks, error) {
	all, err := api.LogDamaged.Call(ctx, nc, api.Nothing{})
	if err != nil {
		return all, err
	}
	if links := linksOf(all); len(links) == 0 || isWhole(links) {
		return all, nil
	}

	var asking sync.WaitGroup
	var mu sync.Mutex
	for other := range detour.Others(ctx, nc) {
		asking.Go(func() {
			// An error is ignored. If a server does not answer, the reports of the other servers show that it is missing.
			more, _ := api.LogDamaged.Call(ctx, other.Conn, api.Nothing{})
			mu.Lock()
			defer mu.Unlock()
			for _, report := range more {
				if !slices.ContainsFunc(all, func(r api.DamagedBlocks) bool { return r.Node == report.Node }) {
					all = append(all, report)
				}
			}
		})
	}
	asking.Wait()
	return all, nil
}

// linksOf returns, by node, which other nodes of the cluster that node's NATS server reaches. It omits nodes whose
// reports do not say.
func linksOf(reports []api.DamagedBlocks) map[string]api.Links {
	links := map[string]api.Links{}
	for _, r := range reports {
		if r.Links != nil {
			links[r.Node] = *r.Links
		}
	}
	return links
}

// isWhole reports whether the nodes' reports show a complete cluster: at least three nodes have reported, and each node
// is linked to all the other nodes.
func isWhole(links map[string]api.Links) bool {
	const clusterMin = 3
	for _, l := range links {
		if len(l.Linked)+1 != len(links) || len(l.Silent)+len(l.Stopped) > 0 {
			return false
		}
	}
	return len(links) >= clusterMin
}

// linkWarnings reports each pair of nodes whose NATS servers have no link, unless one of the two is known to have
// stopped. links has the view of each node that reported. If no node hears one of the pair, the warning adds that this
// node may be down.
func linkWarnings(links map[string]api.Links) (found []Warning) {
	// runs has the nodes to check. A node is true if it has reported or another node is linked to it. It is false if
	// other nodes only list it as silent.
	runs := map[string]bool{}
	var stopped []string
	for node, l := range links {
		for _, other := range append([]string{node}, l.Linked...) {
			runs[other] = true
		}
		stopped = append(stopped, l.Stopped...)
	}
	for _, l := range links {
		for _, other := range l.Silent {
			if !runs[other] && !slices.Contains(stopped, other) {
				runs[other] = false
			}
		}
	}

	lacks := func(node, other string) bool {
		l, reported := links[node]
		return reported && !slices.Contains(l.Linked, other)
	}
	nodes := slices.Sorted(maps.Keys(runs))
	for i, a := range nodes {
		for _, b := range nodes[i+1:] {
			if !lacks(a, b) && !lacks(b, a) {
				continue
			}
			message := fmt.Sprintf("the link between nodes %s and %s is broken", a, b)
			for _, node := range []string{a, b} {
				if !runs[node] {
					message += ", or node " + node + " hangs or its host is down"
				}
			}
			found = append(found, Warn(condition.LinkBroken, Named("link "+a+"-"+b), message,
				hints.Do("check the network and the firewalls between their --cluster-listen addresses; they reconnect by themselves")))
		}
	}
	return found
}
