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

// summarize sums up directories, which must be sorted with the worst first.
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
			images := g.Images + c.Images
			if !known || clientLevel(c.State).severity() > clientLevel(g.State).severity() {
				g.ClientSummary = c
				g.directory = r.Directory
			}
			g.Images = images
			g.directories++
			gateways[c.ID] = g
		}
	}

	slices.SortStableFunc(jobs, func(a, b directoryJob) int { return jobLevel(b.Job).severity() - jobLevel(a.Job).severity() })
	sum.jobs = partOf(jobs, jobsShown)
	worstFirst := func(a, b gatewaySummary) int {
		bySeverity := clientLevel(b.State).severity() - clientLevel(a.State).severity()
		return cmp.Or(bySeverity, strings.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	}
	sum.gateways = partOf(slices.SortedFunc(maps.Values(gateways), worstFirst), gatewaysShown)
	return sum
}

// count adds one directory to the totals.
func (sum *summary) count(r *row) {
	sum.held[r.Node]++
	if r.rank != healthy {
		sum.unhealthy++
		pool := sum.pools[r.Pool()]
		pool.unhealthy++
		pool.level = cmp.Or(pool.level, levelOf(r.rank)) // the worst row is the first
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

// countPeers adds what one directory knows about other sites to the totals of those sites: whether a site has the
// directory's primary or a replica, and whether that copy is silent or does not follow.
func (sum *summary) countPeers(r *row) {
	peer := func(site string) *peerSummary {
		key := poolAt{r.Pool(), site}
		if sum.peers[key] == nil {
			sum.peers[key] = &peerSummary{replicas: map[api.ReplicaState]int{}}
		}
		return sum.peers[key]
	}

	// Find the other site that has a primary, if there is one.
	primary := r.ReplacedSite()
	switch {
	case primary != "":
		peer(primary).replaced++
	case r.Replaced != nil:
		primary = r.Replaced.By
	case r.Split != nil && r.Split.Theirs.Primary:
		primary = r.Split.Peer
	case r.Role != events.Master && !r.Demoted:
		primary = r.Primary
	}
	if primary != "" {
		p := peer(primary)
		p.directories++
		p.primaries++
	}
	for _, replica := range r.Replicas {
		if replica.Site != primary {
			peer(replica.Site).directories++
		}
	}

	if r.diverged() { // its replicas are silent for that reason, and not because their site is
		return
	}
	for _, replica := range r.Replicas {
		p := peer(replica.Site)
		if replica.State == api.ReplicaSilent && r.HindranceRemark(replica) != "" {
			p.hindered++
			continue
		}
		p.noteSilence(replica.SilentFor)
		p.replicas[replica.State]++
	}
	if r.Outage != nil {
		p := peer(r.Outage.Site)
		p.noteSilence(r.Lag.SilentFor)
		p.outages++
	}
}

// noteSilence keeps the shortest silence that a directory has reported. Zero seconds are no silence.
func (p *peerSummary) noteSilence(seconds float64) {
	if seconds > 0 && (p.silentFor == 0 || seconds < p.silentFor) {
		p.silentFor = seconds
	}
}
