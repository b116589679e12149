package overview

import (
	"context"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// FetchTransitions marks the rows whose problems are expected steps of adding or removing a directory. Call it after the
// hosts have reported: a directory may have come or gone since the map was fetched. Without an answer, all problems count.
func (s Survey) FetchTransitions(ctx context.Context, nc *nats.Conn) {
	mayBeExpected := func(row Row) bool {
		closed := row.contents == nil && row.State != Errored && !row.Healthy()
		return closed || row.Mapping != Mapped || row.hasFirstSteps()
	}
	if s.FromLog || s.Map.Site.NoQuorum || !slices.ContainsFunc(s.Rows, mayBeExpected) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	if site, err := api.SiteInfo.Call(ctx, api.ToSite(nc), api.Nothing{}); err == nil {
		s.markTransitions(site.Transitions)
	}
}

// markTransitions marks the rows that are being removed, and those that are being added and still have their first steps.
func (s Survey) markTransitions(all map[events.DirectoryID]api.Transition) {
	for i := range s.Rows {
		row := &s.Rows[i]
		t := all[row.ID]
		if t == api.BeingRemoved || (t == api.BeingAdded && row.hasFirstSteps()) {
			row.Transition = t
			row.expectsReplica = slices.ContainsFunc(s.Map.Peers, func(p PoolPeer) bool {
				return p.Pool == row.Pool() && p.Direction != events.ReceiveOnly && !slices.Contains(row.Namesakes, p.Site)
			})
		}
	}
}

// hasFirstSteps reports whether a directory has a problem that every new one has for a moment.
func (row Row) hasFirstSteps() bool {
	// row is a copy. Ask what it would expect if it were new.
	row.Transition = api.BeingAdded
	row.expectsReplica = true
	return slices.ContainsFunc(row.allWarnings(), row.expects) || slices.ContainsFunc(row.sharedCauses(), row.expectsShared)
}

// expects reports whether one of the directory's own warnings is only a step of its transition.
func (row Row) expects(w Warning) bool {
	if row.Transition != api.BeingAdded {
		return row.Transition == api.BeingRemoved && w.Condition != condition.DiskFull
	}
	switch w.Condition {
	case condition.DirectoryMoving, condition.CopySyncing:
		return row.State != Resync
	case condition.DirectoryStalled: // its node has not received the request yet
		return row.Mapping == mapping
	case condition.ReplicaLagging:
		return row.State == syncing
	default:
		return false
	}
}

// expectsShared is [Row.expects] for a shared cause.
func (row Row) expectsShared(c sharedCause) bool {
	if row.Transition != api.BeingAdded {
		return row.Transition == api.BeingRemoved && c.state != api.ReplicaSilent
	}
	lacksReplica := c.state == missing || (c.state == api.ReplicaState(api.HindranceError) && row.Missing())
	return (lacksReplica && row.expectsReplica) || c.condition() == condition.CopySyncing
}

// sharedProblems returns the shared causes that need attention.
func (row Row) sharedProblems() []sharedCause {
	return slices.DeleteFunc(row.sharedCauses(), row.expectsShared)
}

// TransitionText describes a directory in a transition, or returns "".
func TransitionText(t api.Transition) string {
	return map[api.Transition]string{api.BeingAdded: "being set up, and not protected yet", api.BeingRemoved: "being removed"}[t]
}

// TransitionNotes names the directories in each transition. They are no conditions, and so raise no alert or event.
func (s Survey) TransitionNotes() (notes []Cause) {
	for _, t := range []api.Transition{api.BeingAdded, api.BeingRemoved} {
		rows := slices.DeleteFunc(slices.Clone(s.Rows), func(row Row) bool { return row.Transition != t || !row.Healthy() })
		if len(rows) > 0 {
			note := Cause{Condition: condition.Name(t), Rank: condition.Noted, What: directoryNames(rows), Message: TransitionText(t)}
			notes = append(notes, note.With(hints.Remedy{Steps: showAll()}))
		}
	}
	return notes
}
