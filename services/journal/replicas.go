package journal

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// commitSlack is the apparent lag of a replica that keeps up, because the primary sees only its checkpoints.
const commitSlack = applier.CheckpointAge + lagIdleInterval

// replicaStats is what the primary has observed about one client of its journal, by its own clock.
type replicaStats struct {
	watched  time.Time // time of the first check; zero before it
	lastSeen time.Time // zero if there was no contact since then
	// oldestMissing is the earliest time at which the oldest entry that the client lacks can have been written.
	oldestMissing time.Time
	current       bool            // it lacked nothing at the last check
	datedFor      events.Position // the commit position for which oldestMissing was read from the journal
	alarmed       bool            // its lag has reached half of the limit
}

// classify returns the status of a client of a journal that ends at head.
func (v replicaStats) classify(f events.PositionCommitted, head events.Mark, now time.Time, silence time.Duration) api.Replica {
	r := api.Replica{State: api.ReplicaFollowing, NeverHeard: v.lastSeen.IsZero()}
	var lag time.Duration
	if f.Mark.Position < head.Position {
		lag = v.lag(f, now)
		r.Entries = head.Entries - min(f.Mark.Entries, head.Entries)
		r.Bytes = head.Bytes - min(f.Mark.Bytes, head.Bytes)
		r.Seconds = lag.Seconds()
	}
	if quiet := now.Sub(cmp.Or(v.lastSeen, v.watched)); quiet > silence {
		r.Unheard = quiet.Seconds()
	}
	switch {
	case f.State == events.ClientDisconnected:
		r.State = api.ReplicaDisconnected
	case r.Unheard > 0:
		r.State = api.ReplicaUnheard
	case r.NeverHeard: // otherwise a restart would report a dead replica as recovered
		r.State = api.ReplicaAwaited
	case f.Copying:
		r.State = api.ReplicaSyncing
	case v.alarmed, f.LagAllowed > 0 && lag-commitSlack > f.LagAllowed:
		r.State = api.ReplicaBehind
	}
	return r
}

// lag returns an upper bound for the age of the oldest entry that a client lacks.
func (v replicaStats) lag(f events.PositionCommitted, now time.Time) time.Duration {
	return max(0, min(now.Sub(v.oldestMissing), now.Sub(f.Mark.Time.Time())))
}

// roster has the stats of a journal's clients, by name. [lagMonitor] updates it. It is not persisted: no decision
// depends on it, and it is rebuilt within seconds.
type roster struct {
	mu sync.Mutex
	of map[string]replicaStats
}

// stats returns the stats of a client. known is false if the client has not been checked yet.
func (r *roster) stats(client string, now time.Time) (v replicaStats, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	v = r.of[client]
	if known = !v.watched.IsZero(); !known {
		v.watched, v.oldestMissing = now, now
	}
	if since := now.Add(-lagIdleInterval); v.current && since.After(v.oldestMissing) { // an older write would have triggered another check
		v.oldestMissing = since
	}
	return v, known
}

// recordContact records a request from a client. Replicas of release 0.1.0 use no feed, so this is their only contact.
func (r *roster) recordContact(client string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.of == nil {
		r.of = map[string]replicaStats{}
	}
	r.of[client] = r.of[client].seenAt(time.Now()) // the next check drops unknown names
}

// replace installs the result of a check of all clients, and preserves the contacts recorded meanwhile.
func (r *roster) replace(all map[string]replicaStats) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for client, v := range all {
		all[client] = v.seenAt(r.of[client].lastSeen)
	}
	r.of = all
}

func (v replicaStats) seenAt(at time.Time) replicaStats {
	if at.After(v.lastSeen) {
		v.lastSeen = at
	}
	return v
}

// observe brings the roster up to date.
func (c *lagMonitor) observe(ctx context.Context) {
	now := time.Now()
	head := c.Tail.Marks().Logged
	all := map[string]replicaStats{}
	for _, f := range c.res.clients.Others(c.Dir.ID) {
		if c.res.copies.include(f) {
			continue
		}
		v, known := c.roster.stats(f.Client, now)
		switch v.current = f.Mark.Position >= head.Position; {
		case v.current:
			v.oldestMissing = now
		case !known, v.datedFor != f.Mark.Position && v.lag(f, now) > commitSlack:
			// The estimate counts a pause between two writes as lag. The journal has the exact time.
			v.oldestMissing, v.datedFor = f.Mark.Time.Time(), f.Mark.Position
			if next, err := applier.FirstAfter(ctx, c.Journal, f.Mark); err == nil {
				v.oldestMissing = next.Ends().Time.Time()
			}
		}
		v.alarmed = c.alarmed[f.Client]
		all[f.Client] = v.seenAt(c.Heads.Journal().Heard(f.Client))
	}
	c.roster.replace(all)
}

// replication describes each site by its best client, because a replica that has moved to another node leaves a silent
// client entry.
func (od *openDirectory) replication(clients []events.PositionCommitted, head events.Mark) api.Replication {
	peers, pool, now := od.res.clients.Peers, od.Dir.Name.Pool, time.Now()
	if !peers.Enabled(pool) {
		return api.Replication{}
	}
	var all []api.Replica
	for _, f := range clients {
		if peer, ok := peers.Find(pool, f.Site); ok {
			v, _ := od.roster.stats(f.Client, now)
			v = v.seenAt(od.Heads.Journal().Heard(f.Client))
			r := v.classify(f, head, now, od.timeouts().ReplicaSilence)
			r.Site, r.SameSite = peer.Site, peer.SameSite
			if r.Unheard == 0 || !od.res.peerCopies.lacksCopy(f.Site, v.lastSeen) { // otherwise it was removed there, and could not unregister
				all = append(all, r)
			}
		}
	}
	return api.Replication{Mirrored: !od.Dir.Drill, Replicas: bestOfEachSite(all)}
}

func bestOfEachSite(all []api.Replica) []api.Replica {
	states := api.ReplicaStates()
	slices.SortFunc(all, func(a, b api.Replica) int {
		return cmp.Or(strings.Compare(a.Site, b.Site), slices.Index(states, a.State)-slices.Index(states, b.State), cmp.Compare(a.Unheard, b.Unheard))
	})
	return slices.CompactFunc(all, func(a, b api.Replica) bool { return a.Site == b.Site })
}

// lastSeen returns when a client of the journal last made contact; zero if it never did.
func (od *openDirectory) lastSeen(client string, now time.Time) time.Time {
	v, _ := od.roster.stats(client, now)
	return v.seenAt(od.Heads.Journal().Heard(client)).lastSeen
}

// siteIsCurrent reports whether a site is following the journal now, and has all its safe entries.
func (od *openDirectory) siteIsCurrent(site string) bool {
	d, safe := od.res, od.Tail.Marks().Safe.Position
	return od.Heads.Journal().FeedsSite(site) &&
		!slices.ContainsFunc(d.clients.Others(d.dir.ID), func(f events.PositionCommitted) bool {
			return f.Site == site && f.State != events.ClientRemoved && f.Mark.Position < safe
		})
}
