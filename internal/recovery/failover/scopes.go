package failover

import (
	"context"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

func isNamed(name events.DirectoryName, text string) bool {
	return strings.TrimSuffix(text, "/") == name.String()
}

// Omits reports whether Only leaves a directory out.
func (g Goal) Omits(name events.DirectoryName) bool {
	return len(g.Only) > 0 && !slices.ContainsFunc(g.Only, func(text string) bool { return isNamed(name, text) })
}

// checkOnly returns an error if a name given with --only matches no directory. The move would otherwise succeed without
// moving the directory that the operator meant.
func (m *Move) checkOnly() error {
	for _, text := range m.Only {
		if m.count(func(t *task) bool { return isNamed(t.name, text) }) == 0 {
			return fault.New(fault.NotFound, "%s %.100q: %s has no such directory", hints.OnlyFlag, text, m.Scope)
		}
	}
	return nil
}

// movedScopes returns the scopes whose settings are carried over to this site. That is the move's scope or, with
// --only, each named directory by itself. A schedule for the whole tree would also apply to the directories that do not
// move.
func (m *Move) movedScopes() (scopes []admin.Scope) {
	if len(m.Only) == 0 {
		return []admin.Scope{m.Scope}
	}
	for _, t := range m.tasks {
		if !m.Omits(t.name) {
			scopes = append(scopes, admin.Scope{DirectoryName: t.name})
		}
	}
	return scopes
}

// condense merges the commands that each remark offers into as few commands as possible, for example one for a tree in
// place of one for each directory. The merged commands affect the same directories.
func (m *Move) condense(left Remarks) {
	for i, r := range left {
		steps := slices.Concat(r.Lines...)
		if len(steps) == 0 || len(steps) != len(r.Lines) { // only commands of a single step can be joined
			continue
		}
		steps = condensed(lists.Map(steps, m.narrowed), m.paths())
		left[i] = r.With(slices.Collect(slices.Chunk(steps, 1))...)
	}
}

func (m *Move) paths() []string {
	return lists.Map(m.tasks, func(t *task) string { return t.name.Path })
}

// narrowed limits an advised fail-over or fail-back command that names the move's whole scope to the directories that
// it should move. Any other command is returned unchanged. A fail-back is limited to the directories that have failed
// over, because the rest may hold the other site's own guests. Otherwise, the command gets this move's --only.
func (m *Move) narrowed(step hints.Step) hints.Step {
	at := directoryIndex(step)
	if at < 0 || !step.Is("failover", "failback") || step.Has(hints.OnlyFlag) { // at is the index of the scope argument
		return step
	}
	pool, _, _ := strings.Cut(step.Words[at], "/") // as the command's site calls it
	there := func(name string) string { return pool + strings.TrimPrefix(name, m.Scope.Pool) }
	if step.Words[at] != there(argument(m.Scope)) {
		return step
	}

	var back, others []string
	for _, t := range m.tasks {
		if t.step != Skip && t.failedOver() {
			back = append(back, there(t.name.String()))
		} else if t.step != Skip || m.Omits(t.name) {
			others = append(others, there(t.name.String()))
		}
	}
	only := lists.Map(m.Only, there)
	if step.Is("failback") && len(back) > 0 && len(others) > 0 {
		if scopes := overview.Scopes(back, others); len(scopes) == 1 {
			return step.With(at, scopes[0])
		}
		only = back
	}
	if len(only) == 0 {
		return step
	}
	step.Words = slices.Concat(step.Words, hints.Only(only))
	return step
}

// failedOver reports whether one site was promoted over another, which does not follow it yet.
func (t *task) failedOver() bool {
	diverged := func(s *side) bool { return replaced(s) || s.status.Replaces != nil || s.status.Split != nil }
	return slices.Contains(t.steps, Force) || t.forcedOver != "" || diverged(&t.here) || diverged(&t.there)
}

// findForcedPromotions finds the directories that were promoted here with `mirror promote --force` before this forced
// move, and records the site that each was taken from. That command records no fail-over, so while that site does not
// answer, only the directory's history shows the promotion.
func (m *Move) findForcedPromotions(ctx context.Context) {
	if !m.Force {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, m.requestTimeout()/6) // the other checks need the rest of the time
	defer cancel()
	var group errgroup.Group
	group.SetLimit(admin.ConcurrentCallsMax)
	own := slices.DeleteFunc(m.at(Done), func(t *task) bool { return !t.isOwn() })
	for _, t := range own {
		group.Go(func() error {
			promotion := m.lastPromotion(ctx, t.here.Directory)
			former, found := lists.Find(m.peers, func(p *peer) bool { return p.Peer.Peer == promotion.PredecessorSite })
			if found && promotion.Reason == events.TagForced && !t.here.wasFollowedSince(former.Site, promotion.Mark.Position) {
				t.forcedOver = former.Site
			}
			return nil
		})
	}
	_ = group.Wait() // none returns an error
}

// wasFollowedSince reports whether a site's replica has reached a position of this primary.
func (s *side) wasFollowedSince(site string, at events.Position) bool {
	return slices.ContainsFunc(s.status.Followers, func(f api.Follower) bool {
		return strings.HasPrefix(f.ID, site+".") && f.Position >= at // the ID is SITE.NODE
	})
}

// isOwn reports whether a directory has been primary here all along, and was not promoted by force in an earlier run. A
// site records a forced fail-over only if the peer can follow it, so for any other peer the result is false.
func (t *task) isOwn() bool {
	recorded := t.peer.Direction == events.ReceiveAndSend
	primaryAllAlong := t.step == Done && !t.moves
	return primaryAllAlong && recorded && !t.failedOver() && !t.there.primary()
}

// directoryIndex returns the index of the word that names the directory or scope in an advised command. It returns -1
// unless the command is one that does for a tree just what it does for each directory in the tree.
func directoryIndex(step hints.Step) int {
	verbs := []string{"failover", "failback", "mirror status", "mirror resume", "mirror set", "mirror demote", "mirror promote --force"}
	for _, verb := range verbs {
		at := len(strings.Fields(verb))
		if step.Is(verb) && at < len(step.Words) {
			return at
		}
	}
	return -1
}

// condensed merges advised commands that differ only in their directory into commands for whole trees. paths lists all
// directories in the move's scope, so that no tree includes a directory that was not named. If a fail-over or fail-back
// would need several trees, it names its directories with --only instead. Commands that cannot be merged are returned
// unchanged.
func condensed(steps hints.Line, paths []string) hints.Line {
	var common hints.Step // the steps without their directory
	var index int         // of the directory in common
	var names []string
	for _, step := range steps {
		at := directoryIndex(step)
		if at < 0 || !strings.Contains(step.Words[at], "/") {
			return steps
		}
		blank := step.With(at, "")
		if names != nil && blank.Text() != common.Text() {
			return steps
		}
		common = blank
		index = at
		names = append(names, strings.TrimSuffix(step.Words[at], "/"))
	}
	if len(names) < 2 {
		return steps
	}

	pool, _, _ := strings.Cut(names[0], "/") // as the command's site calls it
	others := lists.Map(paths, func(path string) string { return strings.TrimSuffix(pool+path, "/") })
	others = slices.DeleteFunc(others, func(name string) bool { return slices.Contains(names, name) })
	if len(others)+len(names) != len(paths) {
		return steps // some name a tree already
	}
	scopes := overview.Scopes(names, others)
	if len(scopes) > 1 && common.Is("failover", "failback") && !common.Has(hints.OnlyFlag) {
		scopes = overview.Scopes(names, nil)
		common.Words = append(common.Words, hints.Only(names)...)
	}
	return lists.Map(scopes, func(scope string) hints.Step { return common.With(index, scope) })
}
