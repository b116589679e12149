package dashboard

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

const (
	poolsShown = 12
	// While a page is open, the peers are asked for their directories after listingInterval, and listingCost for each
	// directory. While none is open they are asked after pollIntervalMax, so that a peer that dies has a last known side.
	listingInterval = 4 * time.Second
	listingCost     = 10 * time.Millisecond
	listingTimeout  = 20 * time.Second
	listingWorkers  = 4
)

// PoolRow is a pool at this site and at its peers.
type PoolRow struct {
	Name, Link string
	Sides      []Side // this site first
}

// Side is what one site has of a pool.
type Side struct {
	Site, Remark string
	State        Cell
	Holds        string // its primaries and replicas
	Outdated     bool   // Holds is missing or old
	Note         string
	Differences  []Cell // from this site
}

// poolAt is a pool at a site.
type poolAt struct{ pool, site string }

// listing is a peer's last list of a pool's directories.
type listing struct {
	directories []api.PeerDirectory
	at          time.Time // zero if it has given none
	failure     string    // of the last request
	// holds and differences are computed once for each poll and each list.
	holds       string
	differences []Cell
}

// listingLoop periodically asks the peer sites which directories they have in each pool, until ctx ends. It asks more
// often while pages are being shown, and not at all while the polls of this site fail.
func (s *Service) listingLoop(ctx context.Context) {
	var ended time.Time
	for {
		var pools []api.Pool
		due := func() bool {
			if !s.state.failed.IsZero() || len(s.state.last.Map.Peers) == 0 {
				return false
			}
			pools = s.state.last.Map.Pools
			watched := s.shown.After(ended)
			return time.Since(ended) >= pollIntervalMax || (watched && time.Since(ended) >= s.state.listingDelay())
		}
		if s.fold.Await(ctx, bus.AnyStream, due) != nil {
			return
		}

		var g errgroup.Group
		g.SetLimit(listingWorkers)
		for _, p := range pools {
			if p.Peers > 0 {
				g.Go(func() error { s.listPeers(ctx, p.Pool); return nil })
			}
		}
		_ = g.Wait() // each pool records its own error
		ended = time.Now()
	}
}

func (s *Service) listPeers(ctx context.Context, pool string) {
	ctx, cancel := context.WithTimeout(ctx, listingTimeout)
	defer cancel()
	got, err := api.PeerDirectories.Call(ctx, api.ToSite(s.deps.Bus.Conn()), api.Pool{Pool: pool})
	s.change(func(state *State) { state.ApplyListings(pool, got, err, time.Now()) })
}

func (s *State) listingDelay() time.Duration {
	return listingInterval + time.Duration(len(s.rows))*listingCost
}

// ApplyListings records the lists of directories that the peer sites of a pool have given, or the error of the whole
// request. For a peer that has not answered, it keeps the last list, and records why there is no newer one.
func (s *State) ApplyListings(pool string, got []api.PeerListing, err error, at time.Time) {
	for key, l := range s.listings {
		i := slices.IndexFunc(got, func(g api.PeerListing) bool { return g.Peer == key.site })
		switch {
		case key.pool != pool:
			continue
		case rpc.IsNoResponder(err):
			l.failure = "no policy service of this release runs here to ask it"
		case err != nil:
			l.failure = cut(err.Error(), detailMax)
		case i < 0:
			l.failure = "it gave no address at which to ask it"
		case got[i].Error != "":
			l.failure = "it does not answer"
		default:
			l.directories = got[i].Directories
			l.at = at
			l.failure = ""
		}
		s.compare(pool, l)
	}
}

// compareListings compares each peer site's last list of directories with this site's directories, after a new poll. It
// drops the lists of sites that are no longer peers.
func (s *State) compareListings() {
	listings := map[poolAt]*listing{}
	for _, p := range s.last.Map.Peers {
		key := poolAt{p.Pool, p.Peer.Peer}
		listings[key] = cmp.Or(s.listings[key], &listing{})
		s.compare(p.Pool, listings[key])
	}
	s.listings = listings
}

// compare compares l, a peer site's list of its directories in a pool, with this site's directories. It stores in l the
// texts for the page: how many primaries and replicas the peer has, and which directories are not mirrored properly,
// such as those that only one site has.
func (s *State) compare(pool string, l *listing) {
	var both, idle, paused, onlyThere, onlyHere []string
	there := make(map[string]bool, len(l.directories))
	primaries := 0
	replaced := 0
	for _, d := range l.directories {
		there[d.Name] = true
		if d.Role == events.Master {
			primaries++
		}
		switch r := s.row(d.Name); {
		case r == nil:
			onlyThere = append(onlyThere, d.Name)
		// Two primaries count only if this site sees the split brain too, because the list may predate a fail-over.
		case d.Role == events.Master && r.Role == events.Master && r.State == overview.SplitBrain:
			both = append(both, d.Name)
		case d.Role == events.Master && r.Replaces != nil:
			replaced++
		case d.State == overview.Stalled:
			idle = append(idle, d.Name)
		case d.Paused && d.Role != events.Master:
			paused = append(paused, d.Name)
		}
	}
	for _, d := range s.last.Map.Directories {
		if d.Pool == pool && !there[d.Name] && d.DrillSince == 0 {
			onlyHere = append(onlyHere, d.Name)
		}
	}

	l.holds = holdings(primaries, replaced, len(l.directories))
	l.differences = nil
	add := func(level Level, names []string, what string) {
		if len(names) > 0 {
			some := cut(overview.Some(names, 2), detailMax)
			l.differences = append(l.differences, Cell{Mark: level, Text: count(len(names)) + " " + what, More: some})
		}
	}
	add(Alarm, both, "primary at both sites")
	add(Alarm, idle, "stalled there")
	add(Notice, paused, "paused there")
	add(Notice, onlyThere, "only there")
	add(Notice, onlyHere, "not there")
}

// holdings returns a text that counts a site's directories by role, such as "2 primaries, 1 replica". The replaced
// primaries are also counted in primaries. total counts all directories, so the rest are replicas.
func holdings(primaries, replaced, total int) string {
	var parts []string
	add := func(n int, one, many string) {
		if n > 0 {
			parts = append(parts, plural(n, one, many))
		}
	}
	add(primaries-replaced, "primary", "primaries")
	add(replaced, "replaced primary", "replaced primaries")
	add(total-primaries, "replica", "replicas")
	return cmp.Or(strings.Join(parts, ", "), "no directory")
}

// fillPools lists the pools that match the query, the worst first.
func (s *State) fillPools(p *Page, now time.Time) {
	var all []PoolRow
	for _, pool := range s.pools {
		if p.Query.Pool != "" && pool.Pool != p.Query.Pool {
			continue
		}
		onlyThisPool := Query{Pool: pool.Pool, Period: p.Query.Period}
		r := PoolRow{Name: pool.Pool, Link: onlyThisPool.URL(1) + "#directories", Sides: []Side{s.ownSide(pool)}}
		for _, peer := range s.last.Map.Peers {
			if peer.Pool == pool.Pool {
				r.Sides = append(r.Sides, s.peerSide(peer, now))
			}
		}
		all = append(all, r)
	}
	slices.SortStableFunc(all, func(a, b PoolRow) int { return b.severity() - a.severity() })
	p.PoolRows = first(all, poolsShown)
	p.MorePools = max(0, len(all)-poolsShown)
}

func (r PoolRow) severity() (worst int) {
	for _, side := range r.Sides {
		worst = max(worst, side.State.Mark.severity())
	}
	return worst
}

// ownSide describes what this site has of a pool.
func (s *State) ownSide(pool overview.PoolProtection) Side {
	sum := s.summary.pools[pool.Pool]
	side := Side{Site: s.last.Map.Site.Name, Remark: "this site", Holds: holdings(pool.Primaries, sum.replaced, pool.Directories)}
	switch {
	case sum.unhealthy > 0:
		side.State = Cell{Mark: sum.level, Text: count(sum.unhealthy) + " affected"}
	case s.current(Good) == Good:
		side.State = Cell{Mark: Good, Text: "healthy"}
	default:
		side.State = Cell{Mark: Unknown, Text: "not known"}
	}
	if len(s.pools) > 1 && pool.Directories > 0 {
		side.Note = "replica " + coverageText(pool.Replica) +
			" · snapshot " + coverageText(pool.Snapshot) +
			" · backup " + coverageText(pool.Backup)
	}
	return side
}

// peerSide returns what the page shows of a peer site in a pool: the peer's state, and how many primaries and replicas
// it has. The numbers come from the peer's own last list of directories. If that list is stale, they come from what
// this site's directories know about their copies at the peer, where they know anything.
func (s *State) peerSide(peer overview.PoolPeer, now time.Time) Side {
	var contact api.Contact
	if i := slices.IndexFunc(s.last.Details.Contacts.Peers, func(c api.Contact) bool { return c.Peer == peer.Peer.Peer }); i >= 0 {
		contact = s.last.Details.Contacts.Peers[i]
	}
	seen := cmp.Or(s.summary.peers[poolAt{peer.Pool, peer.Site}], &peerSummary{})
	side := Side{Site: peer.Site, Remark: "peer", State: peerState(contact, seen, now)}
	side.State.Mark = s.current(side.State.Mark)
	if peer.Direction != events.ReceiveAndSend {
		side.Remark += ", " + string(peer.Direction)
	}
	if peer.RemotePool != "" {
		side.Remark += ", as pool " + peer.RemotePool
	}

	l := s.listings[poolAt{peer.Pool, peer.Peer.Peer}]
	why := cmp.Or(l.failure, s.failure, "it is being asked")
	unreachable := contact.State == api.Unreachable
	outdated := l.failure != "" || unreachable || now.Sub(l.at) > s.listingDelay()+listingTimeout
	// Peers are asked less often while no page is shown, so an outdated list may be much older than the reports of the
	// directories here. Those reports are then preferred.
	listIsStale := unreachable || (outdated && !l.at.IsZero())
	switch {
	case seen.directories > 0 && listIsStale:
		side.Holds = "had " + holdings(seen.primaries, seen.replaced, seen.directories)
		side.Outdated = true
		side.Note = "of the directories here; " + why
	case l.at.IsZero():
		side.Holds = "not known"
		side.Outdated = true
		side.Note = why
	case outdated:
		side.Holds = "had " + l.holds
		side.Outdated = true
		side.Note = "at " + timestamp(l.at, now).Clock() + "; " + why
	default:
		side.Holds = l.holds
		side.Differences = l.differences
	}
	return side
}

// peerState returns the table cell with the state of a peer site. It has two sources: c is policy's contact with the
// peer, and seen is what this site's directories report about their copies there. Each source notices failures that the
// other misses, so the worse of the two is shown.
func peerState(c api.Contact, seen *peerSummary, now time.Time) Cell {
	replicas := func(state api.ReplicaState) string { return plural(seen.replicas[state], "replica", "replicas") }
	switch silent := seen.outages + seen.replicas[api.ReplicaSilent]; {
	case c.State == api.Unreachable && seen.silentFor > 0: // policy notices it later than the directories do
		seconds := max(seen.silentFor, now.Sub(c.StateSince.Time()).Seconds())
		return Cell{Mark: Alarm, Text: "unreachable", More: "for " + quantity.Spaced(seconds)}
	case c.State == api.Unreachable:
		return Cell{Mark: Alarm, Text: "unreachable", More: "since " + clock(c.StateSince, now)}
	case silent > 0:
		return Cell{Mark: Alarm, Text: "unheard", More: plural(silent, "directory", "directories") + ", for " + quantity.Spaced(seen.silentFor)}
	case c.BackError != "":
		return Cell{Mark: Alarm, Text: "cannot reach this site"}
	case c.State == api.Reachable && c.Error != "":
		return Cell{Mark: Alarm, Text: "reachable, with an error"}
	case seen.replicas[api.ReplicaDisconnected] > 0:
		return Cell{Mark: Alarm, Text: "disconnected", More: replicas(api.ReplicaDisconnected)}
	case seen.hindered > 0:
		return Cell{Mark: Warning, Text: "not following", More: plural(seen.hindered, "replica", "replicas")}
	case seen.replicas[api.ReplicaLagging] > 0:
		return Cell{Mark: Warning, Text: "lagging", More: replicas(api.ReplicaLagging)}
	case seen.replicas[api.ReplicaSyncing] > 0:
		return Cell{Mark: Notice, Text: "copying", More: replicas(api.ReplicaSyncing)}
	case c.State == api.Reachable:
		return Cell{Mark: Good, Text: "reachable", More: "since " + clock(c.StateSince, now)}
	case seen.replicas[api.ReplicaFollowing] > 0:
		return Cell{Mark: Good, Text: "following"}
	}
	return Cell{Mark: Unknown, Text: "not known"}
}
