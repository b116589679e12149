package drill

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest"
	"tidemark/internal/proto/api"
	"tidemark/internal/recovery/failover"
	"tidemark/internal/recovery/plan"
)

// check runs the plan's check, as `plan check` does, and stores the findings in r.found. The problems that it finds
// fail the drill later, but the drill goes on, so they are not returned as an error.
func (r *run) check(ctx context.Context) (err error) {
	_ = r.Log.Do("check the plan", "", func() error { // this error is only for the step
		r.found, err = r.plan.AssessInDrill(ctx, r.Site)
		if err == nil && len(r.found.Problems) > 0 {
			return errors.New("it found " + quantity.Count(len(r.found.Problems), "problem", "problems"))
		}
		return err
	})
	return err
}

// newCandidate returns a guest for the drill to try, given its directory. The guest starts out with the problems and
// warnings that the plan's check has found about it.
func newCandidate(source api.Directory, found plan.Readiness) *candidate {
	g := &candidate{source: source, Result: plan.Result{Guest: source.Name, State: plan.NotStarted}}
	for _, problem := range found.Problems {
		if slices.Contains(problem.Names, source.Name) {
			g.problem("%s", withCommands(problem))
		}
	}
	prospect, _ := lists.Find(found.Guests, func(p plan.Prospect) bool { return p.Guest == source.Name })
	g.Omitted = lists.Map(prospect.Omitted, prose.Plain)
	for _, warning := range found.Warnings {
		if slices.Contains(warning.Names, source.Name) && warning.Text != plan.OmissionWarning(g.Omitted) {
			g.note(withCommands(warning))
		}
	}
	return g
}

// reportOtherFindings adds to the report the findings of the plan's check that belong to none of the drill's guests.
// These are the general findings, and the findings about directories that are not part of the drill.
func (r *run) reportOtherFindings() {
	others := func(all failover.Remarks) (texts []prose.Text) {
		for _, remark := range all {
			general := len(remark.Names) == 0
			remark.Names = slices.DeleteFunc(slices.Clone(remark.Names), func(name string) bool { return r.guests[name] != nil })
			if general || len(remark.Names) > 0 {
				texts = append(texts, inFull(remark))
			}
		}
		return texts
	}
	r.report.Problems = appendNew(r.report.Problems, others(r.found.Problems)...)
	r.report.Notes = appendNew(r.report.Notes, others(r.found.Warnings)...)
}

func withCommands(r failover.Remark) prose.Text {
	if len(r.Commands) == 0 {
		return r.Text
	}
	return r.Text + ": `" + prose.Join(r.Commands, "`, `") + "`"
}

// inFull returns a remark with all of its names and commands.
func inFull(r failover.Remark) prose.Text {
	if len(r.Names) == 0 {
		return withCommands(r)
	}
	return prose.Sprintf("%s: %s", strings.Join(r.Names, ", "), withCommands(r))
}

// assessStart records the result of starting the guest's copy at the hypervisor with the given URI. Warnings become
// notes, except that a missing libvirt hook fails the drill. The hook keeps a guest from running twice, and only a real
// start shows whether libvirt calls it.
func (g *candidate) assessStart(started guest.Started, uri string) {
	g.domain = started.Domain
	g.Omitted = appendNew(g.Omitted, lists.Map(started.Omitted, prose.Plain)...)
	for _, warning := range started.Warnings {
		if warning.String() == started.HookWarning {
			g.problem("%s", plan.LacksHook(uri))
		} else {
			g.note(g.withRealNames(warning, started.Name))
		}
	}
}

// withRealNames replaces the names of the drill's domain and clone in a message with those of the real guest and its
// directory. The drill's copy is gone when the operator reads the message, and the plan's check uses the real names
// too.
func (g *candidate) withRealNames(text prose.Text, domain string) prose.Text {
	return text.Rename(strings.NewReplacer(domain, g.definition.Name, g.clone.String(), g.source.Name))
}

// ofOriginal rewrites an error about the drill's copy of a guest, so that it names the real guest and its directory.
// domain is the name of the copy's domain. It returns nil if err is nil.
func (g *candidate) ofOriginal(err error, domain string) error {
	if err == nil {
		return nil
	}
	return prose.Errorf("%s", g.withRealNames(prose.Of(err), domain))
}

// untried names the parts of a real fail-over that this drill does not show.
func (r *run) untried() []string {
	parts := []string{"stopping the real guests", "promoting the replicas", "traffic on the real networks"}
	names := slices.Sorted(maps.Keys(r.guests))
	// add names a part for the started guests that match, if there are any.
	add := func(part string, match func(*candidate, plan.Prospect) bool) {
		var matching []string
		for _, p := range r.found.Guests {
			if g := r.guests[p.Guest]; g != nil && g.Domain != "" && match(g, p) {
				matching = append(matching, p.Guest)
			}
		}
		if len(matching) > 0 {
			parts = append(parts, part+strings.Join(matching, ", "))
		}
	}
	add("mapping the devices of ", func(g *candidate, _ plan.Prospect) bool { return g.mapped })
	add("booting the hypervisor's own definition of ", func(_ *candidate, p plan.Prospect) bool { return p.Retained })
	add("the hypervisor that a fail-over would choose for ", func(g *candidate, p plan.Prospect) bool {
		return p.Hypervisor != g.Hypervisor
	})
	if r.Moment != "" {
		parts = append(parts, "restoring that moment, and checking the names and networks that the guests had then")
	}
	return append(parts, r.plan.UntriedByDrill(names)...)
}
