package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// Why the resync of a tree skips a directory.
const (
	resyncNeedsKeep = "it is a primary here, and no --keep names another"
	resyncNotNeeded = "it needs no resync; name it alone to resync it anyway"
	resyncRuns      = "its resync is running"
	resyncEnded     = "its primary has removed it"
)

func resyncRule() treeRule {
	return treeRule{
		plan:     planTreeResync,
		question: "Replace this site's content of %s with the other site's?",
		help: `Only directories in a split brain, and disconnected or damaged replicas, are resynced.
Discarded changes are kept as conflict images unless you give --keep-refused=false, or
the copy is damaged. If this site was promoted last in only some of the split brains,
the command refuses. With --from SITE, it takes only the directories in whose place SITE
has an unrelated primary, and leaves out drills and those known to be newer here.
With --only too, it takes just the listed directories, even if they are newer here.`,
	}
}

// planTreeResync chooses the directories that need a resync. Resyncing the others would end a replica's delay, or make
// the last good copy wait for a primary that is gone.
func planTreeResync(ctx context.Context, r *treeRun) error {
	only, _ := r.flags.GetStringSlice("only") // the command defines it
	if r.flags.Changed("only") && (len(only) == 0 || r.flag("from") == "") {
		return fault.New(fault.Usage, "--only needs --from, and at least one directory")
	}
	for _, name := range only {
		if !slices.ContainsFunc(r.members, func(m *treeMember) bool { return isListed([]string{name}, m.Name) }) {
			return fault.New(fault.NotFound, "--only %.100q: %s has no such directory", name, r.scope)
		}
	}
	if r.flag("from") != "" {
		planNamesakeResync(ctx, r, only)
		return nil
	}

	all, err := settledStates(ctx, r)
	if err != nil {
		return err
	}
	choice := resyncChoice{yields: r.flag("keep") != "", mustKeep: r.flag("keep-refused") == "true"}
	if err := choice.checkOneDirection(all); err != nil {
		return fmt.Errorf("%w: resolve one group first, as `%s` shows", err, hints.Command("mirror", "status", r.scope.String()))
	}
	states := map[string]overview.Mirror{}
	for _, state := range all {
		states[state.Directory] = state
	}
	for _, m := range r.members {
		state := states[m.Name]
		m.skipped, m.err = choice.skip(state)
		if !r.flags.Changed("keep-refused") && !state.Broken {
			m.implied = "keep-refused"
		}
		m.atStake = resyncStake(state, choice.mustKeep || m.implied != "")
	}

	// A present or former primary is resynced only if another site has taken over.
	inParallel(r.chosen(), admin.ConcurrentCallsMax, func(m *treeMember) {
		state := states[m.Name]
		demotedAndWhole := state.Demoted && !state.Broken
		if m.Role != events.Master && !demotedAndWhole {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, r.timeout)
		defer cancel()
		var copies []api.PeerCopy
		copies, m.err = api.MirrorPeers.Call(ctx, r.site, events.DirectoryName{Pool: m.Pool, Path: m.Path})
		if m.err == nil {
			m.skipped, m.err = skipWithoutSuccessor(copies, r.flag("keep"))
		}
	})
	return nil
}

// isListed reports whether the value of --only has a directory.
func isListed(only []string, directory string) bool {
	return slices.Contains(only, directory) || slices.Contains(only, directory+"/")
}

// planNamesakeResync chooses the directories that --from switches to another one. It never resolves a split brain.
func planNamesakeResync(ctx context.Context, r *treeRun, only []string) {
	from := r.flag("from")
	kept := !r.flags.Changed("keep-refused") || r.flag("keep-refused") == "true"
	inParallel(r.members, admin.ConcurrentCallsMax, func(m *treeMember) {
		if len(only) > 0 && !isListed(only, m.Name) {
			m.skipped = "--only does not name it"
			return
		}
		ctx, cancel := context.WithTimeout(ctx, r.timeout)
		defer cancel()
		name := events.DirectoryName{Pool: m.Pool, Path: m.Path}
		copies, err := api.MirrorPeers.Call(ctx, r.site, name)
		there, found := lists.Find(copies, func(p api.PeerCopy) bool { return p.Site == from })
		switch {
		case err != nil:
			m.err = err
		case !found:
			m.err = fault.New(fault.NotFound, "--from %.100q: this site follows no such site in pool %s", from, m.Pool)
		case there.Error != "", there.Unserved:
			m.err = fault.New(fault.NotReady, "which directory site %s has is not known: %s", from, cmp.Or(there.Error, "it is not open there"))
		case !there.Other || there.Role != events.Master:
			m.skipped = "site " + from + " has no unrelated primary of this name"
		case m.Role == events.Master && r.flag("keep") == "":
			m.skipped = resyncNeedsKeep
		case there.Drill || m.DrillSince != 0:
			m.skipped = "one of the two is a drill; name it alone to resync it anyway"
		case m.Role == events.Master && len(only) == 0:
			status, err := api.DirectoryStatus.Call(ctx, r.site.HostOf(name), api.Nothing{})
			m.err = err
			if status.NamesakeOrder[from] == api.Older {
				m.skipped = "the one here is the newer; name it alone to resync it anyway"
			}
		}
		m.atStake = resyncStake(overview.Mirror{}, kept)
	})
}

// settledStates returns the states of a tree. It gives replicas that are starting a third of --timeout to compare their
// histories with the primary's, as they do after a demotion.
func settledStates(ctx context.Context, r *treeRun) ([]overview.Mirror, error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	deadline := time.Now().Add(r.timeout / 3)
	for {
		all, err := r.site.MirrorStates(ctx, []string{r.scope.String()})
		settled := !slices.ContainsFunc(all, isStarting)
		if settled || time.Now().After(deadline) || !wait.Sleep(ctx, admin.RetryDelay) {
			return all, err
		}
	}
}

// isStarting reports whether a replica is stopped only because it has not heard its primary yet.
func isStarting(m overview.Mirror) bool {
	queued := m.Place != 0
	hasOtherCause := m.Paused || m.Demoted || queued || m.Ended != nil
	return m.Role == events.Slave && m.State == overview.Stopped && !hasOtherCause
}

// resyncChoice is what decides which directories of a tree are resynced.
type resyncChoice struct {
	yields   bool // --keep is given, so a primary may be demoted
	mustKeep bool // the user has asked for conflict images
}

// skip says why a directory is not resynced, or returns "" if it is. It returns an error if the directory cannot be
// resynced as asked, or if its need is not known. A demoted copy always counts, because a site that was just demoted may
// not know of its split brain yet.
func (c resyncChoice) skip(m overview.Mirror) (string, error) {
	switch {
	case m.Ended != nil, m.Ending:
		return resyncEnded, nil
	case m.Role == events.Master && !c.yields:
		return resyncNeedsKeep, nil
	case m.Broken && c.mustKeep:
		return "", fault.New(fault.Busy, "its copy is damaged, and cannot be kept as conflict images: resync it without --keep-refused")
	case m.State == overview.Resync:
		return resyncRuns, nil
	case m.Role == events.Master, m.Demoted, m.NeedsResync():
		return "", nil
	case m.Error != "", isStarting(m):
		return "", fault.New(fault.NotReady, "whether it needs a resync is not known: %s", cmp.Or(m.Error, "it has not heard its primary yet"))
	}
	return resyncNotNeeded, nil
}

// checkOneDirection refuses to give up the older side of some split brains and the newer side of others. Skipping
// the latter would not do: the same command would give them up when it is run again.
func (c resyncChoice) checkOneDirection(all []overview.Mirror) error {
	var hereLast, thereLast []string // the split brains, by the site that was promoted last
	for _, m := range all {
		skipped, _ := c.skip(m)
		switch {
		case skipped != "" || m.Split == nil:
		case promotedHereLast(m.Split):
			hereLast = append(hereLast, m.Directory)
		default:
			thereLast = append(thereLast, m.Directory)
		}
	}
	if len(hereLast) == 0 || len(thereLast) == 0 {
		return nil
	}
	return fault.New(fault.SplitBrain, "nothing was done, because this site was promoted last for %s, and not for %s",
		overview.Some(hereLast, alikeNamesMax), overview.Some(thereLast, alikeNamesMax))
}

// resyncStake says what the resync of a directory gives up.
func resyncStake(m overview.Mirror, kept bool) string {
	what := "whatever only this site has"
	if m.Split != nil {
		what = overview.GivenUp(m.Split.Ours)
	}
	if kept {
		return "gives up " + what + ", and keeps it as conflict images"
	}
	return "gives up " + what + " for good"
}

// promotedHereLast reports whether this site has the later promotion of a split brain.
func promotedHereLast(s *api.Split) bool {
	last := func(side api.SplitSide) (at events.Instant) {
		for _, tag := range side.Tags {
			if slices.Contains([]events.TagReason{events.TagForced, events.TagPromoted}, tag.Reason) {
				at = tag.At
			}
		}
		return cmp.Or(side.Promoted, at) // releases up to 0.3.0 send only the first tags
	}
	return last(s.Ours) > last(s.Theirs)
}

// skipWithoutSuccessor says why a present or demoted primary is not resynced, or returns "" if another site has taken
// over. If keep is not empty, only that site counts.
func skipWithoutSuccessor(copies []api.PeerCopy, keep string) (string, error) {
	copies = slices.DeleteFunc(slices.Clone(copies), func(p api.PeerCopy) bool { return keep != "" && p.Site != keep })
	takenOver := slices.ContainsFunc(copies, func(p api.PeerCopy) bool { return p.Role == events.Master && !p.Other })
	silent, isSilent := lists.Find(copies, func(p api.PeerCopy) bool { return p.Error != "" })
	switch {
	case takenOver:
		return "", nil
	case isSilent:
		return "", fault.New(fault.NotReady, "whether site %s is its primary is not known: %s", silent.Site, silent.Error)
	case keep == "":
		return "no other site is its primary", nil
	case len(copies) == 0: // the command says what is wrong with that name
		return "", nil
	}
	return "site " + keep + " is not its primary", nil
}
