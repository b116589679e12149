package overview

import (
	"context"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// FetchTransitions asks policy which directories are being added or removed, and marks their rows in place. The
// problems that are normal during such a transition then raise no warning. Call it after the hosts have reported,
// because a directory may have come or gone since the survey began. If policy does not answer, no row is marked.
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

// markTransitions sets the Transition of each row whose directory is being removed. It does the same for a directory
// that is being added, but only while the directory still has a problem that is normal for a new one, such as an
// unfinished first sync.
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

// hasFirstSteps reports whether a directory has a problem that every new directory has for a moment, such as an
// unfinished first sync or no replica yet.
func (row Row) hasFirstSteps() bool {
	// row is a copy. Ask what it would expect if it were new.
	row.Transition = api.BeingAdded
	row.expectsReplica = true
	return slices.ContainsFunc(row.allWarnings(), row.expects) || slices.ContainsFunc(row.sharedCauses(), row.expectsShared)
}

// expects reports whether the warning w is normal while the directory is being added or removed, and so should not be
// shown. It returns false for a directory that is in neither transition.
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

// expectsShared reports whether c, a problem with another site or with the pool, is normal while the directory is being
// added or removed. During a removal, every problem is normal except a silent site. While the directory is being added,
// a sync is normal, and so is the lack of a replica that a peer could still provide.
func (row Row) expectsShared(c sharedCause) bool {
	if row.Transition != api.BeingAdded {
		return row.Transition == api.BeingRemoved && c.state != api.ReplicaSilent
	}
	lacksReplica := c.state == missing || (c.state == api.ReplicaState(api.HindranceError) && row.Missing())
	return (lacksReplica && row.expectsReplica) || c.condition() == condition.CopySyncing
}

// sharedProblems returns the directory's problems with other sites or with its pool, except those that are normal while
// it is being added or removed.
func (row Row) sharedProblems() []sharedCause {
	return slices.DeleteFunc(row.sharedCauses(), row.expectsShared)
}

// TransitionText describes a directory in a transition, or returns "".
func TransitionText(t api.Transition) string {
	return map[api.Transition]string{api.BeingAdded: "being set up, and not protected yet", api.BeingRemoved: "being removed"}[t]
}

// TransitionNotes returns one note that names the healthy directories that are being added, and one for those that are
// being removed. The notes are only shown, and raise no alert or event.
func (s Survey) TransitionNotes() (notes []Cause) {
	for _, t := range []api.Transition{api.BeingAdded, api.BeingRemoved} {
		rows := slices.DeleteFunc(slices.Clone(s.Rows), func(row Row) bool { return row.Transition != t || !row.Healthy() })
		if len(rows) > 0 {
			note := Cause{Condition: condition.Name(t), Rank: condition.Noted, What: directoryNames(rows), Message: prose.Plain(TransitionText(t))}
			notes = append(notes, note.With(hints.Remedy{Steps: showAll()}))
		}
	}
	return notes
}
