package drill

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/guest/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/plan"
	"tidemark/internal/status/hints"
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
		g := newCandidate(d)
		if exemption := r.inspect(ctx, g); exemption != "" {
			r.report.Notes = append(r.report.Notes, d.Name+" was left out: "+exemption)
		} else {
			r.guests[d.Name] = g
		}
	}
	r.findUnmirrored(ctx, directories)
	for name, err := range r.plan.Missing(slices.Collect(maps.Keys(r.guests))) {
		if !r.plan.KeepsOff(name) || !slices.ContainsFunc(directories, func(d api.Directory) bool { return d.Name == name }) {
			r.addMissing(name, err)
		}
	}
	r.leaveOff()
	return nil
}

// leaveOff drops the guests that the plan does not start. One that could not move still fails the drill.
func (r *run) leaveOff() {
	for _, g := range r.remaining() {
		name := g.source.Name
		if !r.plan.KeepsOff(name) {
			continue
		}
		g.assessDisks(nil)
		if len(g.Problems) > 0 {
			g.excluded, g.Detail = true, plan.KeptOff
		} else {
			delete(r.guests, name)
			r.report.Notes = append(r.report.Notes, name+" was left out: "+plan.KeptOff)
		}
	}
}

// findUnmirrored fails the directories of the scope that only other sites have.
func (r *run) findUnmirrored(ctx context.Context, here []api.Directory) {
	ctx, cancel := context.WithTimeout(ctx, r.Site.Timeout)
	defer cancel()
	available, _ := api.MirrorAvailable.Call(ctx, r.Site.Client, api.PoolFilter{Pool: r.plan.Scope.Pool}) // a drill needs no other site
	for _, row := range available.Directories {
		switch name, err := admin.ParseDirectory(row.Directory); {
		case row.Directory == "":
			r.report.Notes = append(r.report.Notes, "another site could not be asked for guests that have no replica here: "+row.Error)
		case err != nil, !r.plan.Scope.Has(name), accountsFor(here, row):
		case strings.HasPrefix(row.Reason, api.ReasonRemovedHere):
			r.report.Notes = append(r.report.Notes, row.Directory+" was left out: "+row.Reason)
		case r.plan.IsVolume(name):
			r.report.Notes = append(r.report.Notes, row.Directory+" has no replica here, and was left out: the plan lists it under volumes")
		default:
			r.addMissing(row.Directory, fmt.Errorf("this site has no replica of it: see `%s`", hints.Command("mirror", "available")))
		}
	}
}

// accountsFor reports whether one of this site's directories stands for a peer's. An ended replica follows no primary.
func accountsFor(here []api.Directory, row api.AvailableDirectory) bool {
	return slices.ContainsFunc(here, func(d api.Directory) bool { return d.Name == row.Directory && (d.Ended == nil || row.Site == "") })
}

func (r *run) addMissing(name string, why error) {
	r.guests[name] = newCandidate(api.Directory{Name: name})
	r.guests[name].exclude(why)
}

// inspect looks at a directory as it is now. It returns a reason if the directory has no guest to try.
func (r *run) inspect(ctx context.Context, g *candidate) (exemption string) {
	ctx, cancel := context.WithTimeout(ctx, r.Site.Timeout)
	defer cancel()
	owner := r.Site.Client.HostUnlessStalled(g.source)
	status, err := api.DirectoryStatus.Call(ctx, owner, api.Nothing{})
	if err != nil {
		g.exclude(err)
		return ""
	}
	g.assessReplica(status, r.plan.Targets, time.Now())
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
			g.exclude(r.Log.Do("clone", g.source.Name, func() error { return r.clone(ctx, g) }))
			return nil
		})
	}
	_ = all.Wait() // each failure is with its guest
}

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
