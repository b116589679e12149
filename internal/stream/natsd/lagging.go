package natsd

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

// stuckTimeout is how long a follower that lacks committed entries may store none before it is reported.
const stuckTimeout = 15 * time.Second

// follower is one server in one Raft group.
type follower struct{ group, peer string }

// stall records since when a follower that lacks committed entries has been at an index.
type stall struct {
	index uint64
	since time.Time
}

// stalls are the stalls in the groups that a server leads. Only the leader can detect them: a follower whose catch-up
// keeps failing has applied all that it knows to be committed, and reports itself healthy.
type stalls map[follower]stall

// next adds a sample.
func (before stalls) next(groups map[string]server.RaftzGroup, now time.Time) stalls {
	after := stalls{}
	for name, g := range groups {
		for id, peer := range g.Peers {
			if g.State != server.Leader.String() || peer.LastReplicatedIndex >= g.Committed {
				continue
			}
			f := follower{name, id}
			if s, ok := before[f]; ok && s.index == peer.LastReplicatedIndex {
				after[f] = s
			} else {
				after[f] = stall{peer.LastReplicatedIndex, now}
			}
		}
	}
	return after
}

// stuck counts the groups in which each server has stalled for too long.
func (before stalls) stuck(now time.Time) map[string]int {
	counts := map[string]int{}
	for f, s := range before {
		if now.Sub(s.since) >= stuckTimeout {
			counts[f.peer]++
		}
	}
	return counts
}

// watchFollowers updates the member's counts of stuck followers, until ctx ends.
func (m *Member) watchFollowers(ctx context.Context) {
	var stalled stalls
	for wait.Sleep(ctx, storeCheckInterval) {
		groups := map[string]server.RaftzGroup{}
		for _, name := range []string{systemAccount, account} {
			if found := m.server.Raftz(&server.RaftzOptions{AccountFilter: name}); found != nil {
				maps.Copy(groups, (*found)[name])
			}
		}
		stalled = stalled.next(groups, time.Now())
		stuck := stalled.stuck(time.Now())
		m.stuck.Store(&stuck)
	}
}

// Troubles returns the problems of the running servers, as of the last roll call. It makes no request.
func (m *Member) Troubles() []api.ServerTrouble {
	m.voter.mu.Lock()
	all := slices.Clone(m.voter.roll)
	m.voter.mu.Unlock()
	for i, r := range all {
		if r.Node == m.cfg.Name {
			all[i] = m.report(rollCall{})
		}
	}
	return all.troubles()
}

func (all roll) troubles() (found []api.ServerTrouble) {
	for _, r := range all {
		t := api.ServerTrouble{Node: r.Node}
		if _, t.Withheld = all.doubt(r); !r.Withheld {
			t.Withheld = ""
			for _, leader := range all {
				t.Stuck += leader.Stuck[peerID(r.Node)]
			}
		}
		for _, folder := range r.Quarantined {
			if isDiverged(folder) {
				t.Diverged = append(t.Diverged, folder)
			} else {
				t.Older = append(t.Older, folder)
			}
		}
		if t.Withheld != "" || t.Stuck+len(r.Quarantined) > 0 {
			found = append(found, t)
		}
	}
	slices.SortFunc(found, func(a, b api.ServerTrouble) int { return strings.Compare(a.Node, b.Node) })
	return found
}
