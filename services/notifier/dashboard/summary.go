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
	unhealthy, unmirrored, unprotected int
	unheard                            int // directories whose primary or replica is silent
	serving                            int // primaries that serve their guests
	histories                          int // directories that have one
	images                             int
	imageBytes                         uint64
	uncounted                          int // directories whose host has not counted their images
	backlog                            uint64
	knowsBacklog                       bool                    // of any directory
	held                               map[string]int          // directories, by node
	peers                              map[poolAt]*peerSummary // by the site's name
	pools                              map[string]poolSummary
	gateways                           part[gatewaySummary] // the worst first
	jobs                               part[directoryJob]   // the worst first
}

// poolSummary counts the directories of a pool that need attention.
type poolSummary struct {
	unhealthy, replaced int
	level               Level // of the worst
}

// peerSummary is what the directories of a pool know about another site.
type peerSummary struct {
	replicas  map[api.ReplicaState]int // of the primaries here
	outages   int                      // its primaries that a replica here does not hear
	hindered  int                      // its replicas that do not follow, although it answers
	silentFor float64                  // the shortest silence, in seconds
	// directories counts the site's copies of the directories here. The replaced ones are among the primaries.
	directories, primaries, replaced int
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
	sum := summary{held: map[string]int{}, peers: map[poolAt]*peerSummary{}, pools: map[string]poolSummary{}}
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
			g.Images = c.Images
			g.directories++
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
	if r.rank != healthy {
		sum.unhealthy++
		pool := sum.pools[r.Pool()]
		pool.unhealthy, pool.level = pool.unhealthy+1, cmp.Or(pool.level, levelOf(r.rank)) // the worst row is the first
		if r.State == api.StateReplaced {
			pool.replaced++
		}
		sum.pools[r.Pool()] = pool
	}
	if r.serves {
		sum.serving++
	}
	if r.restorable {
		sum.histories++
	}
	if !r.mirrored() {
		sum.unmirrored++
	}
	if r.unprotected() {
		sum.unprotected++
	}
	if r.unheard() {
		sum.unheard++
	}
	if r.contents == nil {
		sum.uncounted++
	} else {
		sum.images += r.contents.Images
		sum.imageBytes += r.contents.Size
	}
	if r.knowsBacklog() {
		sum.backlog += r.lag().Bytes
		sum.knowsBacklog = true
	}
}

func (sum *summary) countPeers(r *row) {
	of := func(site string, silentFor float64) *peerSummary {
		key := poolAt{r.Pool(), site}
		if sum.peers[key] == nil {
			sum.peers[key] = &peerSummary{replicas: map[api.ReplicaState]int{}}
		}
		p := sum.peers[key]
		if silentFor > 0 && (p.silentFor == 0 || silentFor < p.silentFor) {
			p.silentFor = silentFor
		}
		return p
	}
	primary := r.ReplacedSite()
	switch {
	case primary != "":
		of(primary, 0).replaced++
	case r.Replaced != nil:
		primary = r.Replaced.By
	case r.Split != nil && r.Split.Theirs.Primary:
		primary = r.Split.Peer
	case r.Role != events.Master && !r.Demoted:
		primary = r.Primary
	}
	if primary != "" {
		p := of(primary, 0)
		p.directories++
		p.primaries++
	}
	for _, replica := range r.Replicas {
		if replica.Site != primary {
			of(replica.Site, 0).directories++
		}
	}
	if r.diverged() { // its replicas are silent for that reason, and not because their site is
		return
	}
	for _, replica := range r.Replicas {
		if replica.State == api.ReplicaSilent && r.HindranceRemark(replica) != "" {
			of(replica.Site, 0).hindered++
			continue
		}
		of(replica.Site, replica.SilentFor).replicas[replica.State]++
	}
	if r.Outage != nil {
		of(r.Outage.Site, r.Lag.SilentFor).outages++
	}
}
