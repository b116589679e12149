package drill

import (
	"context"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
)

// clonesMax bounds the clones that are being built at once, while the site also replays.
const clonesMax = 4

func nameOfDirectory(d api.Directory) events.DirectoryName {
	return events.DirectoryName{Pool: d.Pool, Path: d.Path}
}

// find fills r.guests with the guests that the drill must try. Each directory in the plan's scope counts as a guest,
// unless it is known to have none. r.found is the result of the plan's check, which has run before.
func (r *run) find(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, r.Site.Timeout)
	defer cancel()
	directories, err := r.Site.Client.DirectoriesIn(limited, r.plan.Scope)
	if err != nil {
		return err
	}
	for _, d := range directories {
		if d.DrillSince != 0 { // d is itself the clone of a replica, so it is not drilled
			continue
		}
		if d.Ended != nil {
			r.report.Notes = append(r.report.Notes, prose.Sprintf("%s was left out: site %s has removed the directory", d.Name, d.Ended.Site))
			continue
		}
		g := newCandidate(d, r.found)
		if exemption := r.inspect(ctx, g); exemption != "" {
			r.report.Notes = append(r.report.Notes, prose.Sprintf("%s was left out: %s", d.Name, exemption))
		} else {
			r.guests[d.Name] = g
		}
	}

	// A guest that the check names, and that this site lacks, fails the drill too.
	for _, problem := range r.found.Problems {
		for _, name := range problem.Names {
			if r.guests[name] == nil {
				r.guests[name] = newCandidate(api.Directory{Name: name}, r.found)
				r.guests[name].excluded = true
			}
		}
	}
	r.leaveOff()
	return nil
}

// leaveOff keeps the drill from booting the guests that a fail-over would not start: those that the plan keeps off, and
// those of which the check has found only disks. If the check has found a problem with such a guest, the guest stays in
// the report and fails the drill.
func (r *run) leaveOff() {
	for _, g := range r.remaining() {
		name := g.source.Name
		switch {
		case len(g.Problems) > 0:
			g.excluded = r.plan.KeepsOff(name)
		case slices.Contains(r.found.OnlyDisks, name):
			delete(r.guests, name) // the report already has the check's warning about it
		case r.plan.KeepsOff(name):
			delete(r.guests, name)
			r.report.Notes = append(r.report.Notes, prose.Sprintf("%s was checked, but not booted: %s", name, plan.KeptOff))
		}
	}
}

// inspect reads the current guest record of a directory, before the directory is cloned. It returns a reason if the
// directory has no guest to try, and otherwise "". If the record cannot be read, the guest is excluded from the further
// steps and fails the drill, unless the drill is of an earlier moment.
func (r *run) inspect(ctx context.Context, g *candidate) (exemption string) {
	ctx, cancel := context.WithTimeout(ctx, r.Site.Timeout)
	defer cancel()
	owner := r.Site.Client.HostUnlessStalled(g.source)
	if g.source.Role == events.Master {
		g.note("this site is its primary, so the drill shows nothing about a replica")
	}
	stored, err := r.Site.Read(ctx, nameOfDirectory(g.source))
	switch {
	case len(g.Problems) > 0: // the replica may be stale, so it cannot prove that there is no guest
	case err == nil && stored.Phase == record.Released:
		return "its guest was released"
	case fault.CodeOf(err) == fault.NotFound && r.plan.IsVolume(nameOfDirectory(g.source)):
		return "the plan lists it under volumes"
	case fault.CodeOf(err) == fault.NotFound:
		if images, err := api.ImageList.Call(ctx, owner, api.Nothing{}); err == nil && len(images) == 0 {
			return "it has no images"
		}
	}
	if fault.CodeOf(err) == fault.NotFound {
		err = plan.ErrNoDefinition
	}
	if r.Moment == "" { // a drill of an earlier moment uses an earlier record, which may be sound
		g.exclude(err)
	}
	return ""
}

// remaining returns the guests that can still be started, by name.
func (r *run) remaining() (guests []*candidate) {
	for _, name := range slices.Sorted(maps.Keys(r.guests)) {
		if g := r.guests[name]; !g.excluded {
			guests = append(guests, g)
		}
	}
	return guests
}

// cloneAll clones the directories of all guests before the first guest starts, so that the clones show nearly the same
// point in time. A guest whose clone fails is excluded from the further steps.
func (r *run) cloneAll(ctx context.Context) {
	var all errgroup.Group
	all.SetLimit(clonesMax)
	for _, g := range r.remaining() {
		all.Go(func() error {
			err := r.Log.Do("clone", g.source.Name, func() error { return r.clone(ctx, g) })
			g.exclude(err)
			return nil
		})
	}
	_ = all.Wait() // exclude has recorded each failure in its guest
}

// clone clones a guest's directory, and assesses the record that the clone has.
func (r *run) clone(ctx context.Context, g *candidate) error {
	clone, err := r.Site.Client.CloneForDrill(ctx, r.plan.Name, g.source, r.At)
	if err != nil {
		return err
	}
	g.clone = nameOfDirectory(clone.Directory)
	g.Data = &Data{Clone: clone.Name, Position: clone.Point.Position, LastWrite: clone.Point.Time.Time(), AgeSeconds: clone.Age.Seconds()}
	stored, err := r.Site.Read(ctx, g.clone)
	if err != nil {
		return err
	}
	return g.assessRecord(stored)
}
