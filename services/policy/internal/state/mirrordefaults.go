package state

import (
	"maps"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// defaultTreesMax bounds the trees of a pool that have defaults, because one fact has them all.
const defaultTreesMax = 100

// asRequest returns the request that sets what the defaults set.
func asRequest(at events.DirectoryName, d events.MirrorDefaults) api.MirrorSettings {
	return api.MirrorSettings{
		DirectoryName: at, Delay: d.Delay, TargetRPO: d.TargetRPO, Limit: d.SyncRate,
		AutoResync: d.AutoResync, KeepRemoved: d.KeepRemoved, Retain: d.Retain,
	}
}

// replaceDefaults returns the default mirror settings d with some settings replaced. A setting is replaced if r has any
// value for it. The new value comes from the last parameter, and a nil value there clears the setting.
func replaceDefaults(d events.MirrorDefaults, r, by api.MirrorSettings) events.MirrorDefaults {
	replaceIfSet(&d.Delay, r.Delay, by.Delay)
	replaceIfSet(&d.TargetRPO, r.TargetRPO, by.TargetRPO)
	replaceIfSet(&d.SyncRate, r.Limit, by.Limit)
	replaceIfSet(&d.AutoResync, r.AutoResync, by.AutoResync)
	replaceIfSet(&d.KeepRemoved, r.KeepRemoved, by.KeepRemoved)
	replaceIfSet(&d.Retain, r.Retain, by.Retain)
	return d
}

func replaceIfSet[T any](setting **T, requested, by *T) {
	if requested != nil {
		*setting = by
	}
}

// SetMirrorDefaults returns the fact that makes the settings in r the defaults for new directories in a tree of the
// pool p. The tree is r.Path and everything below it. Trees further down lose their own defaults for those settings,
// just as the same command overwrites those settings in existing directories.
func (s *State) SetMirrorDefaults(p *Pool, r api.MirrorSettings, now events.Instant) (events.Fact, error) {
	if r.Paused != nil {
		return nil, fault.New(fault.Usage, "a new directory cannot start paused")
	}

	var trees []events.TreeDefaults
	var own events.MirrorDefaults
	for _, t := range p.MirrorDefaults {
		if t.Path == r.Path {
			own = t.Defaults
			continue
		}
		if Within(events.DirectoryName{Pool: r.Pool, Path: t.Path}, r.DirectoryName) {
			t.Defaults = replaceDefaults(t.Defaults, r, api.MirrorSettings{})
		}
		if t.Defaults != (events.MirrorDefaults{}) {
			trees = append(trees, t)
		}
	}
	if len(trees) >= defaultTreesMax {
		return nil, fault.New(fault.NoSpace, "%d trees of the pool have defaults, the most there can be: see `%s`", len(trees), hints.Command("mirror", "defaults", "list", r.Pool))
	}

	trees = append(trees, events.TreeDefaults{Path: r.Path, Defaults: replaceDefaults(own, r, r)})
	slices.SortFunc(trees, func(a, b events.TreeDefaults) int { return strings.Compare(a.Path, b.Path) })
	return &events.MirrorDefaultsSet{Pool: r.Pool, Trees: trees, At: now}, nil
}

// RemoveMirrorDefaults returns the fact that removes the defaults of one tree.
func (p *Pool) RemoveMirrorDefaults(root events.DirectoryName, now events.Instant) (events.Fact, error) {
	trees := slices.DeleteFunc(slices.Clone(p.MirrorDefaults), func(t events.TreeDefaults) bool { return t.Path == root.Path })
	if len(trees) == len(p.MirrorDefaults) {
		return nil, fault.New(fault.NotFound, "%s has no defaults of its own: see `%s`", api.TreeName(root), hints.Command("mirror", "defaults", "list", root.Pool))
	}
	return &events.MirrorDefaultsSet{Pool: root.Pool, Trees: trees, At: now}, nil
}

// MirrorDefaultsList returns the defaults of a pool, or with "" those of all pools.
func (s *State) MirrorDefaultsList(pool string) (all []api.MirrorSettings, _ error) {
	if pool != "" && s.Pools[pool] == nil {
		return nil, NoPoolError(pool)
	}
	for _, name := range slices.Sorted(maps.Keys(s.Pools)) {
		for _, t := range s.Pools[name].MirrorDefaults {
			if pool == "" || pool == name {
				all = append(all, asRequest(events.DirectoryName{Pool: name, Path: t.Path}, t.Defaults))
			}
		}
	}
	return all, nil
}

// MirrorDefaultsFor returns the default mirror settings for a new directory, merged from the defaults of all paths at
// or above it. It returns nil if there are no defaults, or if the directory is a clone for a drill. source is the
// origin of a clone, and nil for any other directory.
func (s *State) MirrorDefaultsFor(name events.DirectoryName, source *events.Source) *events.MirrorDefaults {
	p := s.Pools[name.Pool]
	if p == nil || (source != nil && source.Drill) {
		return nil
	}
	var d events.MirrorDefaults
	for _, t := range p.MirrorDefaults {
		r := asRequest(events.DirectoryName{Pool: name.Pool, Path: t.Path}, t.Defaults)
		if Within(name, r.DirectoryName) { // the trees are sorted by path, so an inner one overrides an outer one
			d = replaceDefaults(d, r, r)
		}
	}
	if d == (events.MirrorDefaults{}) {
		return nil
	}
	return &d
}

// initialSettings returns the settings of a directory that was added with these defaults, which may be nil.
func initialSettings(d *events.MirrorDefaults) (s Settings) {
	if d != nil {
		s = s.With(asRequest(events.DirectoryName{}, *d))
		s.Retain = max(s.Retain, 0) // a negative value would discard a retained past, and a new directory has none
	}
	return s
}
