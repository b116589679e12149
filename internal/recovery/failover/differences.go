package failover

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// checkDifferences returns the decision d, or an obstacle if d leads to the promotion of a replica that is known to
// differ from another copy. Guests would read other data after the move, although it loses no write. A site may still
// take back a directory that it has just given up.
func (g Goal) checkDifferences(p *pair, d decision) decision {
	s := &p.here.status
	takesBack := d.step == Promote && s.Demoted && s.Tag.Site() == g.siteNumber
	promotes := d.step == Switch || d.step == Promote || (d.step == Wait && s.State == stateReplaying)
	if g.Force || !promotes || takesBack {
		return d
	}
	text := g.knownDifference(p)
	if text == "" {
		return d
	}
	d = because(Blocked, "%s; settle that first, or demote it there and use --force", text).as(fault.Corrupt).try(hints.Here("status"))
	// After a resync, a scrub shows by itself whether the difference is left.
	d.passing = slices.ContainsFunc(s.Jobs, func(j api.Job) bool { return j.Type == events.JobScrub && j.State != events.JobIsPaused })
	return d
}

// knownDifference describes how the copy here differs from another, or returns "". The other site may have found a
// difference that it could not tell this one yet.
func (g Goal) knownDifference(p *pair) string {
	if text := overview.DifferenceText(&p.here.status); text != "" || p.there.status.Scrub == nil {
		return text
	}
	for _, d := range p.there.status.Scrub.Differences {
		if d.Peer == g.site {
			d.Peer = p.peer.Site
			return overview.PeerDifferenceText(d)
		}
	}
	return ""
}
