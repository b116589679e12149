package server

import (
	"context"
	"slices"
	"strings"
	"sync"

	"tidemark/internal/proto/api"
)

// routez is the part of a NATS server's /routez page that shows its links.
type routez struct {
	ID     string `json:"server_id"`
	Name   string `json:"server_name"`
	Routes []struct {
		To string `json:"remote_id"`
	} `json:"routes"`
}

func (r routez) reaches(other routez) bool {
	for _, route := range r.Routes {
		if route.To == other.ID {
			return true
		}
	}
	return false
}

// checkLinks returns a fault for each pair of external NATS servers of the named cluster that are not connected to each
// other. all has the replies of the servers' monitoring endpoints, in the order of --nats-monitor.
func (cfg *Config) checkLinks(ctx context.Context, all []monitorReply, cluster string) []api.NATSFault {
	ctx, cancel := context.WithTimeout(ctx, cfg.Timeouts.Monitor)
	defer cancel()
	pages := make([]routez, len(all))
	var queries sync.WaitGroup
	for i, url := range cfg.monitors() {
		if cluster != "" && all[i].Cluster.Name == cluster {
			// The error is dropped, because a server that does not answer is reported as a separate fault.
			queries.Go(func() { pages[i], _ = queryMonitor[routez](ctx, url, "/routez") })
		}
	}
	queries.Wait()
	return brokenLinks(pages)
}

// brokenLinks returns a fault for each pair of NATS servers that lack a route to each other. Each page is one server's
// list of routes. A page is empty if its server was not asked or did not answer, and is then skipped.
func brokenLinks(pages []routez) (found []api.NATSFault) {
	pages = slices.DeleteFunc(pages, func(r routez) bool { return r.ID == "" })
	slices.SortFunc(pages, func(a, b routez) int { return strings.Compare(a.Name, b.Name) })
	pages = slices.CompactFunc(pages, func(a, b routez) bool { return a.ID == b.ID })
	for i, a := range pages {
		for _, b := range pages[i+1:] {
			if !a.reaches(b) || !b.reaches(a) {
				found = append(found, api.NATSFault{
					Kind:  api.LinkBroken,
					Of:    a.Name + "-" + b.Name,
					Cause: "the link between the NATS servers " + a.Name + " and " + b.Name + " is broken",
				})
			}
		}
	}
	return found
}
