package state

import (
	"cmp"
	"crypto/sha256"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

const (
	// startupGrace is how long a newly started node waits for an owner that was already gone. When a whole site starts,
	// that owner is about to return.
	startupGrace = 5 * time.Second
	// faultBackoff is how long a faulty owner stays after two consecutive owners were replaced as faulty. It doubles with
	// each further one, because a fault that follows the owner is not the node's. The limit is low because writes may be
	// blocked meanwhile.
	faultBackoff    = 15 * time.Second
	faultBackoffMax = 30 * time.Second
)

// placesOwner reports whether the cluster rules place the owner, instead of the rules for a single copy.
func (c *clusterView) placesOwner() bool {
	return c != nil && c.owner != nil && len(c.members) > 1
}

// candidates returns the voters that could become the owner in a role.
func (c *clusterView) candidates(role events.Role) []*member {
	return filter(c.members, (*member).isVoter, func(m *member) bool {
		return !m.isOwner() && c.v.s.serviceAlive(m.node, events.ServiceOf(role))
	})
}

// takeOverOrder returns a comparison that puts first the standby that should take over as the owner in a role. Standbys
// that are not due to be dropped come first. Among them, it prefers the highest commit position (the least to replay),
// then a disk that is not failing, then an undamaged copy, and then the least load.
func (c *clusterView) takeOverOrder(role events.Role) func(a, b *member) int {
	spread := c.v.s.Spreads[events.ServiceOf(role)]
	load := func(m *member) int { return spread.share(m.node).Directories }
	// A replica's owner runs in the same service as its standbys, so a take-over adds no load. A hash breaks ties instead.
	if role == events.Slave {
		load = func(m *member) int { return tieBreak(c.v.d.ID, m.node) }
	}
	return func(a, b *member) int {
		return cmp.Or(
			trueFirst(a.stays(), b.stays()),
			cmp.Compare(b.position, a.position),
			trueFirst(!a.failing, !b.failing),
			trueFirst(!a.damaged, !b.damaged),
			cmp.Compare(load(a), load(b)),
		)
	}
}

// tieBreak returns a stable pseudo-random number for a directory and a node.
func tieBreak(id events.DirectoryID, node string) int {
	sum := sha256.Sum256([]byte(string(id) + "@" + node))
	return int(sum[0])<<8 | int(sum[1])
}

// choose returns the node that should be the owner, in a role, of a directory with standbys. It keeps the current node
// if possible, and otherwise picks the best voter. An empty node with decided set means that the directory must wait.
//
// If decided is false, the caller must place the directory as if it had a single copy. That is so if it has no
// standbys, or if the owner's node is given up as lost and no other copy is usable.
func (c *clusterView) choose(role events.Role) (node string, decided bool) {
	if !c.placesOwner() {
		return "", false
	}
	candidates := c.candidates(role)
	// A promotion moves away from an incomplete copy.
	promoting := role == events.Master && c.v.isPromoting()
	unfit := promoting && c.v.isIncompleteAt(c.owner.node) && len(candidates) > 0
	if c.v.s.serviceAlive(c.owner.node, events.ServiceOf(role)) && !unfit {
		return c.owner.node, true
	}

	if best := least(candidates, c.takeOverOrder(role)); best != nil {
		// The take-over waits while every candidate has only just started, because the owner may be starting too.
		if len(filter(candidates, c.startupGraceIsOver)) == 0 {
			return "", true
		}
		return best.node, true
	}

	// No voter can take over. Wait as long as the owner may return, or another copy may become a voter.
	usable := filter(c.members, func(m *member) bool {
		maybeHealthy := m.isHealthy() || m.state == api.MemberPending
		return maybeHealthy && !m.role.Soft() && c.v.s.serviceAlive(m.node, events.ServiceOf(role))
	})
	return "", c.owner.stays() || len(usable) > 0
}

// startupGraceIsOver reports whether the standby m may take over from a missing owner yet. It may at once if its
// service was already running when the owner was lost. A service that started later first waits for startupGrace,
// because the whole site may be starting, and the owner may be about to return. If the result is false, a new decision
// is scheduled for the end of that wait.
func (c *clusterView) startupGraceIsOver(m *member) bool {
	started := c.v.s.Instances[m.seat.key()].Since
	gone, known := c.v.s.Gone[c.owner.seat.key()]
	if !known || started <= gone {
		return true
	}
	clockSetBack := started > c.v.now+events.Instant(startupGrace)
	return clockSetBack || c.dueOrWakeAt(started+events.Instant(startupGrace))
}

// successor returns the node of the standby that should take over from an owner that still runs, but is faulty or due
// to be dropped (leaving). It returns "" if the owner should stay for now. The choice is independent of the master that
// package quorum selects as its Focus.
func (c *clusterView) successor() string {
	if !c.placesOwner() || c.owner.state == api.MemberGone || c.v.isPromoting() {
		return ""
	}
	role := c.owner.seat.Role
	candidates := c.candidates(role)
	order := c.takeOverOrder(role)
	switch {
	case c.ownerIsUnfit():
		if c.owner.failing {
			candidates = filter(candidates, (*member).hasGoodDisk)
		}
		if len(candidates) == 0 || !c.faultBackoffIsOver() {
			return ""
		}
		// Prefer a node that has never failed as the owner, and then the one that failed longest ago.
		best := least(candidates, func(a, b *member) int {
			return cmp.Or(cmp.Compare(a.failedAt(), b.failedAt()), order(a, b))
		})
		return best.node
	case c.owner.leaving && c.owner.state != api.MemberPending:
		if best := least(candidates, order); best != nil && best.stays() {
			return best.node
		}
	}
	return ""
}

// ownerIsUnfit reports whether the owner should be replaced because of its copy: the copy is faulty, or incomplete, or
// on a failing disk while another voter has a good disk. An incomplete copy counts only if the previous owner was not
// replaced as unfit too (Faults is 0). The next owner's copy may be incomplete because of the same resync, and that
// resync must be allowed to finish somewhere.
func (c *clusterView) ownerIsUnfit() bool {
	faulty := c.owner.state == api.MemberFaulty
	firstEmpty := c.owner.state == api.MemberAbsent && c.v.d.Mapping.Faults == 0
	return faulty || firstEmpty || (c.owner.failing && c.hasGoodVoter())
}

// faultBackoffIsOver reports whether a faulty owner may be replaced yet. After two consecutive owners were replaced as
// faulty, the fault is probably not the node's, so each further owner keeps its seat for a minimum time. If the result
// is false, a new decision is scheduled for the end of that time.
func (c *clusterView) faultBackoffIsOver() bool {
	faults, ownerSince := c.v.d.Mapping.Faults, c.owner.seat.At
	if faults < 2 {
		return true
	}
	pause := events.Instant(wait.Delay(faultBackoff, faultBackoffMax, faults-2))
	clockSetBack := ownerSince > c.v.now+pause
	return clockSetBack || c.dueOrWakeAt(ownerSince+pause)
}

// failedAt returns when the node was replaced as a faulty owner, or zero.
func (m *member) failedAt() events.Instant {
	if m.seat.Failed {
		return m.seat.At
	}
	return 0
}

func (c *clusterView) handOver() events.Fact { return c.passTo(c.successor(), c.owner.seat.Role) }

// passTo returns the fact that gives the owner's seat to another node, and a standby's seat, as a master, to the old
// owner's node.
func (c *clusterView) passTo(node string, role events.Role) events.Fact {
	f := c.v.owner.mapping(node, role)
	f.Epoch++ // skip one epoch, which the old owner's node gets for its new seat as a standby
	f.TakeOver = &events.TakeOver{From: c.owner.node, Why: events.OwnerGone}
	switch {
	case c.ownerIsUnfit():
		f.TakeOver.Why = events.OwnerFaulty
	case c.owner.leaving && c.owner.state != api.MemberGone:
		f.TakeOver.Why = events.OwnerLeaving
	}
	return f
}

// mustLeave reports whether the only copy of a directory is at a retired node. Once the directory has a cluster
// configuration, it leaves like any other, by way of a second copy.
func (v *view) mustLeave() bool { return v.cluster == nil && v.s.Retired[v.owner.Node] }
