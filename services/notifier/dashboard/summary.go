package dashboard

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// summary has what the overview says about all directories together. It is computed once for each poll, so that the
// cost of a page does not depend on their number.
type summary struct {
	primaries, unhealthy, unprotected int
	unheard                           int // directories whose primary or replica is silent
	images                            int
	imageBytes                        uint64
	uncounted                         int // directories whose host has not counted their images
	worstLag                          float64
	laggard                           string
	backlog                           uint64
	held                              map[string]int // directories, by node
	peers                             map[string]*peerSummary
	gateways                          part[gatewaySummary] // the worst first
	jobs                              part[directoryJob]   // the worst first
}

// peerSummary is what the directories know about another site.
type peerSummary struct {
	replicas  map[api.ReplicaState]int // of the primaries here
	followed  int                      // its primaries that have a replica here
	outages   int                      // those of them that are not heard
	silentFor float64                  // the shortest silence, in seconds
}

// gatewaySummary is a gateway or a program, over all its directories.
type gatewaySummary struct {
	api.ClientSummary        // with its worst state
	directory         string // one in which it has that state
	directories       int
}

type directoryJob struct {
	api.Job
	directory string
}

func summarize(rows []row) summary {
	sum := summary{held: map[string]int{}, peers: map[string]*peerSummary{}}
	gateways := map[events.ClientID]gatewaySummary{}
	var jobs []directoryJob
	for i := range rows {
		r := &rows[i]
		sum.count(r)
		sum.countPeers(r)
		for _, j := range r.Jobs {
			jobs = append(jobs, directoryJob{j, r.Directory})
		}
		for _, c := range r.clients() {
			g, known := gateways[c.ID]
			c.Images += g.Images
			if !known || clientLevel(c.State).severity() > clientLevel(g.State).severity() {
				g.ClientSummary, g.directory = c, r.Directory
			}
			g.Images, g.directories = c.Images, g.directories+1
			gateways[c.ID] = g
		}
	}
	slices.SortStableFunc(jobs, func(a, b directoryJob) int { return jobLevel(b.Job).severity() - jobLevel(a.Job).severity() })
	sum.jobs = partOf(jobs, jobsShown)
	sum.gateways = partOf(slices.SortedFunc(maps.Values(gateways), func(a, b gatewaySummary) int {
		return cmp.Or(clientLevel(b.State).severity()-clientLevel(a.State).severity(), strings.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	}), gatewaysShown)
	return sum
}

func (sum *summary) count(r *row) {
	sum.held[r.Node]++
	if r.Role == events.Master {
		sum.primaries++
	}
	if r.rank != healthy {
		sum.unhealthy++
	}
	if !r.protected() {
		sum.unprotected++
	}
	if r.unheard() {
		sum.unheard++
	}
	if r.contents == nil {
		sum.uncounted++
	} else {
		sum.images, sum.imageBytes = sum.images+r.contents.Images, sum.imageBytes+r.contents.Size
	}
	lag := r.lag()
	if sum.backlog += lag.Bytes; lag.Seconds > sum.worstLag {
		sum.worstLag, sum.laggard = lag.Seconds, r.Directory
	}
}

func (sum *summary) countPeers(r *row) {
	of := func(site string, silentFor float64) *peerSummary {
		if sum.peers[site] == nil {
			sum.peers[site] = &peerSummary{replicas: map[api.ReplicaState]int{}}
		}
		p := sum.peers[site]
		if silentFor > 0 && (p.silentFor == 0 || silentFor < p.silentFor) {
			p.silentFor = silentFor
		}
		return p
	}
	for _, replica := range r.Replicas {
		of(replica.Site, replica.SilentFor).replicas[replica.State]++
	}
	if r.Role != events.Master {
		of(r.Primary, 0).followed++
	}
	if r.Outage != nil {
		of(r.Outage.Site, r.Lag.SilentFor).outages++
	}
}
