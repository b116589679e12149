package overview

import (
	"slices"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// lookAfter returns the remedy for a cause that has no repair command that is safe to paste. The remedy's text begins
// with byHand, which is what a person must do, and ends with what the remedy's command shows. That command changes
// nothing. It is specific to the condition if possible, and else `status --all`.
func (g *grouping) lookAfter(byHand hints.Advice, c Cause) hints.Remedy {
	first := c.Warnings[0]
	purpose, steps := g.look(c)
	switch {
	case len(steps) > 0:
	case slices.ContainsFunc(c.Warnings, func(w Warning) bool { return w.Do != first.Do }):
		purpose = "see the remedy for each"
		steps = showAll()
	case len(byHand) < len(first.Remedies):
		purpose = "see all choices, with their commands"
		steps = showAll()
	default:
		purpose = "then check that the problem is gone"
		steps = showAll()
	}
	if len(byHand) > 0 {
		purpose = byHand.Text() + "; " + purpose
	}
	return hints.Remedy{Purpose: purpose, Steps: steps}
}

// look returns a read-only command that tells more about a cause than its warnings do, and the words that introduce the
// command. steps is empty if there is no such command.
func (g *grouping) look(c Cause) (purpose prose.Text, steps hints.Line) {
	each := func(words ...string) hints.Line {
		return forScopes(hints.Here(append(words, anyDirectory)...), enclosing(c.Directories))
	}
	switch c.Condition {
	case condition.DiskFull, condition.DiskFilling:
		return "see what takes the space", hints.Line{hints.Here("df")}
	case condition.PeerUnreachable:
		return "see whether the sites reach each other", g.showPeer(c.Warnings[0].Subject.Name)
	case condition.ConflictImage, condition.WritesRefused:
		return "see what was kept", each("image", "list", "--conflicts")
	case condition.SplitBrain:
		return "compare both sides, and see the commands", each("mirror", "status")
	case condition.CopySyncing, condition.ReplicaLagging:
		return "see how far each copy has come", each("mirror", "status")
	default:
		return "", nil
	}
}

// showPeer returns the command that shows the contact with a site.
func (g *grouping) showPeer(site string) hints.Line {
	if p, found := lists.Find(g.Map.Peers, func(p PoolPeer) bool { return p.Site == site }); found {
		return hints.Line{hints.Here("mirror", "peer", "list", p.Pool)}
	}
	return showAll()
}
