package drill

import (
	"context"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
)

// clonesMax bounds the clones that are being built at once, while the site also replays.
const clonesMax = 4

func nameOfDirectory(d api.Directory) events.DirectoryName {
	return events.DirectoryName{Pool: d.Pool, Path: d.Path}
}

// find lists the plan's guests. A directory counts as one unless it is known not to be.
func (r *run) find(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, r.Site.Timeout)
	defer cancel()
	directories, err := r.Site.Client.DirectoriesIn(limited, r.plan.Scope)
	if err != nil {
		return err
	}
	for _, d := range directories {
		if d.DrillSince != 0 { // made with `clone`
			continue
		}
		if d.Ended != nil {
			r.report.Notes = append(r.report.Notes, d.Name+" was left out: site "+d.Ended.Site+" has removed the directory")
			continue
		}
		g := newCandidate(d, r.found)
		if exemption := r.inspect(ctx, g); exemption != "" {
			r.report.Notes = append(r.report.Notes, d.Name+" was left out: "+exemption)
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

// leaveOff drops the guests that a fail-over would not start. One that could not move still fails the drill.
func (r *run) leaveOff() {
	for _, g := range r.remaining() {
		name := g.source.Name
		switch {
		case len(g.Problems) > 0:
			g.excluded = r.plan.KeepsOff(name)
		case slices.Contains(r.found.OnlyDisks, name):
			delete(r.guests, name) // the report has that warning of the check
		case r.plan.KeepsOff(name):
			delete(r.guests, name)
			r.report.Notes = append(r.report.Notes, name+" was checked, but not booted: "+plan.KeptOff)
		}
	}
}

// inspect looks at a directory as it is now. It returns a reason if the directory has no guest to try.
func (r *run) inspect(ctx context.Context, g *candidate) (exemption string) {
	ctx, cancel := context.WithTimeout(ctx, r.Site.Timeout)
	defer cancel()
	owner := r.Site.Client.HostUnlessStalled(g.source)
	if g.source.Role == events.Master {
		g.note("this site is its primary, so the drill shows nothing about a replica")
	}
	stored, err := r.Site.Read(ctx, nameOfDirectory(g.source))
	switch {
	case len(g.Problems) > 0: // what a stale replica lacks proves nothing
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
	if r.Moment == "" { // an earlier record may be sound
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

// cloneAll clones every guest before the first one starts, so that their moments are close together.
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
	_ = all.Wait() // each failure is with its guest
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
