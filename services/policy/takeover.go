package policy

import (
	"cmp"
	"crypto/sha256"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

const (
	// startTime is how long a node that has just started waits for an owner that went before: when a whole site
	// starts, that one is about to come too.
	startTime = 5 * time.Second
	// faultPause is how long an owner stays, faulty or not, after two in a row gave way for a fault. It doubles with
	// each further one: a fault that follows the owner is not one of its node. Writes may stand still meanwhile, so
	// it does not grow far.
	faultPause    = 15 * time.Second
	faultPauseMax = 30 * time.Second
)

// governs reports whether the masters decide where the owner goes, and not the rules for a single copy.
func (c *clusterView) governs() bool {
	return c != nil && c.owner != nil && len(c.members) > 1
}

// heirs returns the voters that could be the owner in a role.
func (c *clusterView) heirs(role events.Role) []*member {
	return those(c.members, (*member).isVoter, func(m *member) bool { return !m.isOwner() && c.nodes.runs(m.node, events.ServiceOf(role)) })
}

// byClaim puts first who has least to replay; of equals, who has least to do. One that is to leave comes last.
func (c *clusterView) byClaim(role events.Role) func(a, b *member) int {
	spread := c.v.s.Spreads[events.ServiceOf(role)]
	owns := func(m *member) int { return spread.share(m.node).Directories }
	if role == events.Slave { // a copy that becomes the owner adds nothing to its replayer: the directory decides
		owns = func(m *member) int { return lot(c.v.d.ID, m.node) }
	}
	return func(a, b *member) int {
		return cmp.Or(first(a.stays(), b.stays()), cmp.Compare(b.position, a.position), cmp.Compare(owns(a), owns(b)))
	}
}

// lot is a number that is always the same for a directory and a node, and as if drawn.
func lot(id events.DirectoryID, node string) int {
	sum := sha256.Sum256([]byte(string(id) + "@" + node))
	return int(sum[0])<<8 | int(sum[1])
}

// choose returns where the owner is to be in a role; "" if it must wait. It leaves that to the rules for a single
// copy only when the owner's node is lost and no copy is of any use.
func (c *clusterView) choose(role events.Role) (node string, decided bool) {
	if !c.governs() {
		return "", false
	}
	heirs := c.heirs(role)
	// A promotion does not stay with a copy that is not complete.
	unfit := role == events.Master && c.v.promotes() && c.v.copies.unfinished(c.owner.node) && len(heirs) > 0
	if c.nodes.runs(c.owner.node, events.ServiceOf(role)) && !unfit {
		return c.owner.node, true
	}
	if heir := least(heirs, c.byClaim(role)); heir != nil {
		if len(those(heirs, c.hasWaited)) == 0 {
			return "", true
		}
		return heir.node, true
	}
	hopes := those(c.members, func(m *member) bool {
		return (m.isSound() || m.state == api.MemberPending) && !m.role.Soft() && c.nodes.runs(m.node, events.ServiceOf(role))
	})
	return "", c.owner.stays() || len(hopes) > 0
}

// hasWaited reports whether a node saw the owner go, or has run for long enough since.
func (c *clusterView) hasWaited(m *member) bool {
	started := c.v.s.Instances[m.seat.key()].Since
	gone, known := c.v.s.Gone[c.owner.seat.key()]
	return !known || started <= gone || started > c.v.now+events.Instant(startTime) || c.isPast(started+events.Instant(startTime))
}

// successor returns the node that a live owner is to give way to; "" if it stays. Where the focus is has no part
// in that.
func (c *clusterView) successor() string {
	if !c.governs() || c.owner.state == api.MemberGone || c.v.promotes() {
		return ""
	}
	role := c.owner.seat.Role
	heirs, order := c.heirs(role), c.byClaim(role)
	switch {
	case c.ownerFails():
		if len(heirs) == 0 || !c.pauseIsOver() {
			return ""
		}
		return least(heirs, func(a, b *member) int { return cmp.Or(cmp.Compare(a.failedAt(), b.failedAt()), order(a, b)) }).node
	case c.owner.leaving && c.owner.state != api.MemberPending:
		if heir := least(heirs, order); heir != nil && heir.stays() {
			return heir.node
		}
	}
	return ""
}

// ownerFails reports whether another copy would serve better. An owner that holds nothing gives way only once: the
// next one may hold nothing for the same reason, a resync, which must come to its end somewhere.
func (c *clusterView) ownerFails() bool {
	return c.owner.state == api.MemberFaulty || c.owner.state == api.MemberAbsent && c.v.d.Mapping.Faults == 0
}

func (c *clusterView) pauseIsOver() bool {
	faults, came := c.v.d.Mapping.Faults, c.owner.seat.At
	if faults < 2 {
		return true
	}
	pause := events.Instant(min(faultPause<<min(faults-2, 10), faultPauseMax))
	return came > c.v.now+pause || c.isPast(came+pause)
}

// failedAt is when the node gave way as a faulty owner; zero if it did not.
func (m *member) failedAt() events.Instant {
	if m.seat.Failed {
		return m.seat.At
	}
	return 0
}

func (c *clusterView) handOver() events.Fact { return c.passTo(c.successor(), c.owner.seat.Role) }

// passTo gives the owner's seat to another node, and the owner's node the seat of a master copy.
func (c *clusterView) passTo(node string, role events.Role) events.Fact {
	f := c.v.owner.mapping(node, role)
	f.Epoch++ // one is for that copy
	f.TakeOver = &events.TakeOver{From: c.owner.node, Why: events.OwnerGone}
	switch {
	case c.ownerFails():
		f.TakeOver.Why = events.OwnerFaulty
	case c.owner.leaving && c.owner.state != api.MemberGone:
		f.TakeOver.Why = events.OwnerLeaving
	}
	return f
}

// mustLeave reports whether the only copy of a directory is at a retired node. It leaves as any other does, by way
// of a second one, once the directory counts among those with copies.
func (v *view) mustLeave() bool { return v.cluster == nil && v.s.Retired[v.owner.Node] }
