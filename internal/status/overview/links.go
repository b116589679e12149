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

// fetchServerReports returns the report of each embedded NATS server. It also asks through the other servers that the
// connection knows, unless the reports show a whole cluster: a server that is cut off is heard only directly.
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
			more, _ := api.LogDamaged.Call(ctx, other.Conn, api.Nothing{}) // the others report its absence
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

// linksOf returns the links of the nodes that report them, by node.
func linksOf(reports []api.DamagedBlocks) map[string]api.Links {
	links := map[string]api.Links{}
	for _, r := range reports {
		if r.Links != nil {
			links[r.Node] = *r.Links
		}
	}
	return links
}

// isWhole reports whether the nodes are enough for a cluster, and none of them lacks a link.
func isWhole(links map[string]api.Links) bool {
	const clusterMin = 3
	for _, l := range links {
		if len(l.Linked)+1 != len(links) || len(l.Silent)+len(l.Stopped) > 0 {
			return false
		}
	}
	return len(links) >= clusterMin
}

// linkWarnings reports each pair of nodes without a link, unless one of the two is known to have stopped.
func linkWarnings(links map[string]api.Links) (found []Warning) {
	runs := map[string]bool{} // by node; false if it is only silent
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
