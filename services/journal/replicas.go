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

// commitSlack is what a replica that keeps up seems to be behind: the primary learns only of its checkpoints.
const commitSlack = applier.CheckpointAge + clientsCalm

// vitals are what the primary has observed of one client of its journal, by its own clock.
type vitals struct {
	watched time.Time // since when; zero before the first look
	heard   time.Time // zero: not since then
	// lacking is the earliest time at which the oldest entry that the client lacks can have been written.
	lacking time.Time
	level   bool            // it lacked nothing at the last look
	dated   events.Position // the commit position for which lacking was read from the journal
	alarmed bool            // it has used half of the journal's lag limit
}

// judge says how a client stands to a journal that reaches to head.
func (v vitals) judge(f events.PositionCommitted, head events.Mark, now time.Time, silence time.Duration) api.Replica {
	r := api.Replica{State: api.ReplicaFollowing, NeverHeard: v.heard.IsZero()}
	var behind time.Duration
	if f.Mark.Position < head.Position {
		behind = v.behind(f, now)
		r.Entries = head.Entries - min(f.Mark.Entries, head.Entries)
		r.Bytes = head.Bytes - min(f.Mark.Bytes, head.Bytes)
		r.Seconds = behind.Seconds()
	}
	if quiet := now.Sub(cmp.Or(v.heard, v.watched)); quiet > silence {
		r.Unheard = quiet.Seconds()
	}
	switch {
	case f.State == events.ClientDisconnected:
		r.State = api.ReplicaDisconnected
	case r.Unheard > 0:
		r.State = api.ReplicaUnheard
	case r.NeverHeard: // else a restart would report a dead replica as recovered
		r.State = api.ReplicaAwaited
	case f.Copying:
		r.State = api.ReplicaSyncing
	case v.alarmed, f.LagAllowed > 0 && behind-commitSlack > f.LagAllowed:
		r.State = api.ReplicaBehind
	}
	return r
}

// behind is the age, at most, of the oldest entry that a client lacks.
func (v vitals) behind(f events.PositionCommitted, now time.Time) time.Duration {
	return max(0, min(now.Sub(v.lacking), now.Sub(f.Mark.Time.Time())))
}

// roster has the vitals of a journal's clients, by name. [clientCare] keeps it up to date. It is not
// in the log: nothing is decided by it, and it is known again within seconds.
type roster struct {
	mu sync.Mutex
	of map[string]vitals
}

// vitals returns those of a client; known is false for one that was not looked at yet.
func (r *roster) vitals(client string, now time.Time) (v vitals, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	v = r.of[client]
	if known = !v.watched.IsZero(); !known {
		v.watched, v.lacking = now, now
	}
	if since := now.Add(-clientsCalm); v.level && since.After(v.lacking) { // an older write would have brought another look
		v.lacking = since
	}
	return v, known
}

// hear notes a sign of life. Replicas of the first release are not fed, and give no other.
func (r *roster) hear(client string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.of == nil {
		r.of = map[string]vitals{}
	}
	r.of[client] = r.of[client].hearing(time.Now()) // the next look drops one that is no client
}

// replace takes the result of a look at all clients, and keeps what was heard meanwhile.
func (r *roster) replace(all map[string]vitals) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for client, v := range all {
		all[client] = v.hearing(r.of[client].heard)
	}
	r.of = all
}

func (v vitals) hearing(at time.Time) vitals {
	if at.After(v.heard) {
		v.heard = at
	}
	return v
}

// observe brings the roster up to date.
func (c *clientCare) observe(ctx context.Context) {
	now := time.Now()
	head := c.Tail.Marks().Logged
	all := map[string]vitals{}
	for _, f := range c.res.clients.Others(c.Dir.ID) {
		if c.res.copies.include(f) {
			continue
		}
		v, known := c.roster.vitals(f.Client, now)
		switch v.level = f.Mark.Position >= head.Position; {
		case v.level:
			v.lacking = now
		case !known, v.dated != f.Mark.Position && v.behind(f, now) > commitSlack:
			// The estimate counts a pause between two writes as lag; the journal knows better.
			v.lacking, v.dated = f.Mark.Time.Time(), f.Mark.Position
			if next, err := applier.FirstAfter(ctx, c.Journal, f.Mark); err == nil {
				v.lacking = next.Ends().Time.Time()
			}
		}
		v.alarmed = c.alarmed[f.Client]
		all[f.Client] = v.hearing(c.Heads.Journal().Heard(f.Client))
	}
	c.roster.replace(all)
}

// replication describes each site by its best client: a replica that has moved to another node
// leaves a silent one behind.
func (l *life) replication(clients []events.PositionCommitted, head events.Mark) api.Replication {
	peers, pool, now := l.res.clients.Peers, l.Dir.Name.Pool, time.Now()
	if !peers.Enabled(pool) {
		return api.Replication{}
	}
	var all []api.Replica
	for _, f := range clients {
		if peer, ok := peers.Find(pool, f.Site); ok {
			v, _ := l.roster.vitals(f.Client, now)
			v = v.hearing(l.Heads.Journal().Heard(f.Client))
			r := v.judge(f, head, now, l.timeouts().ReplicaSilence)
			r.Site, r.SameSite = peer.Site, peer.SameSite
			if r.Unheard == 0 || !l.res.elsewhere.lacksCopy(f.Site, v.heard) { // else it was removed there, and could not say so
				all = append(all, r)
			}
		}
	}
	return api.Replication{Mirrored: !l.Dir.Drill, Replicas: bestOfEachSite(all)}
}

func bestOfEachSite(all []api.Replica) []api.Replica {
	states := api.ReplicaStates()
	slices.SortFunc(all, func(a, b api.Replica) int {
		return cmp.Or(strings.Compare(a.Site, b.Site), slices.Index(states, a.State)-slices.Index(states, b.State), cmp.Compare(a.Unheard, b.Unheard))
	})
	return slices.CompactFunc(all, func(a, b api.Replica) bool { return a.Site == b.Site })
}

// lastSeen returns when a client of the journal last made contact; zero if it never did.
func (l *life) lastSeen(client string, now time.Time) time.Time {
	v, _ := l.roster.vitals(client, now)
	return v.hearing(l.Heads.Journal().Heard(client)).heard
}

// hasAll reports whether a site follows the journal just now, and lacks nothing of it.
func (l *life) hasAll(site string) bool {
	d, safe := l.res, l.Tail.Marks().Safe.Position
	return l.Heads.Journal().FeedsSite(site) &&
		!slices.ContainsFunc(d.clients.Others(d.dir.ID), func(f events.PositionCommitted) bool {
			return f.Site == site && f.State != events.ClientRemoved && f.Mark.Position < safe
		})
}
