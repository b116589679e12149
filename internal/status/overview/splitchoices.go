package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// Splits are the directories of one pool that are in a split brain with one site.
type Splits []Mirror

// SplitsOf returns the directories that have a split brain, in one group for each pool and pair of sites.
func SplitsOf(all []Mirror) (groups []Splits) {
	for _, m := range all {
		if m.Split == nil {
			continue
		}
		i := slices.IndexFunc(groups, func(g Splits) bool {
			return g[0].Pool() == m.Pool() && g[0].Split.Peer == m.Split.Peer && g[0].Split.Ours.Site == m.Split.Ours.Site
		})
		if i < 0 {
			groups = append(groups, Splits{m})
		} else {
			groups[i] = append(groups[i], m)
		}
	}
	return groups
}

// Keep returns the site whose history is advised for all the directories in g, or "" if the advice differs or is
// missing. A directory that is neither used nor changed at either site loses nothing either way, so its advice counts
// only if all directories are like that.
func (g Splits) Keep() string {
	matters := func(s api.SplitSide) bool { return s.InUse() || s.Entries > 0 }
	deciding := slices.DeleteFunc(slices.Clone(g), func(m Mirror) bool { return !matters(m.Split.Ours) && !matters(m.Split.Theirs) })
	if len(deciding) == 0 {
		deciding = g
	}
	keep := deciding[0].Split.Keep
	if slices.ContainsFunc(deciding, func(m Mirror) bool { return m.Split.Keep != keep }) {
		return ""
	}
	return keep
}

// Directories returns the names of the directories.
func (g Splits) Directories() []string {
	return lists.Map(g, func(m Mirror) string { return m.Directory })
}

func (g Splits) all(match func(Mirror) bool) bool { return lists.Count(g, match) == len(g) }

// choice returns the way to resolve the directory's split brain that keeps the history of the site keep. The result has
// no steps if no such way is offered.
func (m Mirror) choice(keep string) api.SplitChoice {
	c, _ := lists.Find(m.Split.Choices, func(c api.SplitChoice) bool { return c.Keep == keep })
	return c
}

// Option is the choice of one site's side for some directories.
type Option struct {
	Keep   string
	Splits Splits
}

// GivesUp describes what the option discards at the site that is not kept.
func (o Option) GivesUp() string { return o.Splits.givenUpFor(o.Keep) }

// Options returns the ways to resolve the split brains in g. Each option keeps one site's history for some of the
// directories, and each directory appears once for each site that it can keep. A site suits a directory if that site is
// advised, or else if only that site is in use. Directories share an option only if the same site suits them. The
// options that keep the suitable site come first, then those for unused directories, and then the rest.
func (g Splits) Options() (all []Option) {
	ours := g[0].Split.Ours.Site
	theirs := g[0].Split.Theirs.Site
	forAll := g.Keep()
	var suitOurs, suitTheirs, idle, contested Splits
	for _, m := range g {
		switch s := m.Split; {
		case cmp.Or(forAll, s.Keep) == ours:
			suitOurs = append(suitOurs, m)
		case cmp.Or(forAll, s.Keep) == theirs:
			suitTheirs = append(suitTheirs, m)
		case s.Ours.InUse() && s.Theirs.InUse():
			contested = append(contested, m)
		case s.Ours.InUse():
			suitOurs = append(suitOurs, m)
		case s.Theirs.InUse():
			suitTheirs = append(suitTheirs, m)
		default:
			idle = append(idle, m)
		}
	}

	// Each option is a site to keep, and the directories to keep it for.
	ranked := []Option{
		{ours, suitOurs},
		{theirs, suitTheirs},
		{theirs, idle},
		{ours, idle},
		{theirs, suitOurs},
		{ours, suitTheirs},
		{theirs, contested},
		{ours, contested},
	}
	for _, o := range ranked {
		o.Splits = slices.DeleteFunc(slices.Clone(o.Splits), func(m Mirror) bool { return m.choice(o.Keep).Steps == nil })
		if len(o.Splits) > 0 {
			all = append(all, o)
		}
	}
	return all
}

// sharedChoice is a way to resolve a split brain that several directories offer.
type sharedChoice struct {
	api.SplitChoice // its steps end with the pool's name at their site
	// key tells which directories can share a command.
	key     string
	advised bool
	splits  Splits
}

// Choices returns remedies that each resolve the split brains of several directories in g at once. The advised remedies
// come first, and then those that give up nothing in use. Directories for which different sites are advised never share
// a remedy. A command may name a whole tree, so all must list every directory that such a tree could contain.
func (g Splits) Choices(all []Mirror) hints.Advice {
	var choices []sharedChoice
	forAll := g.Keep()
	for _, m := range g {
		keep := cmp.Or(forAll, m.Split.Keep)
		for _, c := range m.Split.Choices {
			if forAll == "" && keep != "" && c.Keep != keep { // not advised; the status of the single directory still offers it
				continue
			}
			c.Steps = lists.Map(c.Steps, func(s hints.Step) hints.Step { return withPath(s, "") })
			// The resync of a tree refuses split brains that differ in the order of their promotions.
			key := fmt.Sprintln(keep, c.Steps, c.Effect, m.Split.Ours.Promoted > m.Split.Theirs.Promoted)
			if i := slices.IndexFunc(choices, func(known sharedChoice) bool { return known.key == key }); i >= 0 {
				choices[i].splits = append(choices[i].splits, m)
			} else {
				choices = append(choices, sharedChoice{SplitChoice: c, key: key, advised: c.Keep == keep, splits: Splits{m}})
			}
		}
	}

	var advised, sparing, others hints.Advice
	for _, c := range choices {
		switch {
		case c.advised:
			advised = append(advised, c.remedy(all))
		case c.sparesUse():
			sparing = append(sparing, c.remedy(all))
		default:
			others = append(others, c.remedy(all))
		}
	}
	return slices.Concat(advised, sparing, others)
}

// sparesUse reports whether the choice gives up no side that is in use.
func (c sharedChoice) sparesUse() bool {
	return c.splits.all(func(m Mirror) bool {
		_, givenUp := SidesFor(m.Split, c.Keep)
		return !givenUp.InUse()
	})
}

// withPath takes a step that ends with a directory, and returns it with another path in the same pool.
func withPath(s hints.Step, path string) hints.Step {
	last := len(s.Words) - 1
	return s.With(last, ancestors(s.Words[last])[0]+"/"+path)
}

// remedy returns the commands that apply the choice to all its directories. It repeats the choice's steps for each
// directory or tree that is needed to cover them. all lists the directories that such a tree could contain.
func (c sharedChoice) remedy(all []Mirror) hints.Remedy {
	r := hints.Remedy{GivesUp: c.splits.givenUpFor(c.Keep), Effect: c.Effect}
	for _, scope := range c.scopes(all) {
		_, path, _ := strings.Cut(scope, "/")
		for _, s := range c.Steps {
			r.Steps = append(r.Steps, withPath(s, path))
		}
	}
	return r
}

// givenUpFor describes what is discarded if the history of the site keep is kept for all directories in g, as in "2GiB
// in 3 directories at b, 1 in use".
func (g Splits) givenUpFor(keep string) string {
	var site string
	var bytes uint64
	inUse, measured := 0, true
	for _, m := range g {
		_, lost := SidesFor(m.Split, keep)
		site = lost.Site
		bytes += lost.Bytes
		measured = measured && !lost.Unmeasured
		if lost.InUse() {
			inUse++
		}
	}
	amount := quantity.Size(bytes)
	if !measured {
		amount = "an unknown amount"
	}
	return fmt.Sprintf("%s in %s at %s, %d in use", amount, quantity.Count(len(g), "directory", "directories"), site, inUse)
}

// scopes returns the fewest directory names and trees for which the choice's commands change only the choice's own
// directories. all lists the directories that a tree could contain. A resync of a tree skips healthy directories, so a
// tree may contain those, unless the choice also promotes.
func (c sharedChoice) scopes(all []Mirror) []string {
	names := c.splits.Directories()
	wanted := setOf(names)
	promotes := c.Steps.Runs("mirror promote")
	var others []string
	for _, m := range all {
		if !wanted[m.Directory] && (promotes || !m.needsNoResyncAnywhere()) {
			others = append(others, m.Directory)
		}
	}
	return Scopes(names, others)
}

// needsNoResyncAnywhere reports whether the copy here and all its replicas are in order, so that a resync would skip them.
func (m Mirror) needsNoResyncAnywhere() bool {
	if m.Error != "" || m.NeedsResync() || m.Demoted {
		return false
	}
	failedOver := m.Replaced != nil || m.Replaces != nil || m.lostSite != ""
	troubled := func(r api.Replica) bool { return r.State != api.ReplicaFollowing || r.Quarantined }
	return !failedOver && !slices.ContainsFunc(m.Replicas, troubled)
}
