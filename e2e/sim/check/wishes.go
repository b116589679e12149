package check

import (
	"fmt"
	"slices"
	"time"

	"tidemark/e2e/sim/world"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// wish is protection that the operator has asked for: a replica at a site, or a schedule.
type wish struct {
	scope    string
	site     *world.Site
	schedule string
	every    time.Duration
	backup   bool
}

// expectWish records what the operator asks for or gives up. Pasted advice gives nothing up.
func (c *Checker) expectWish(cmd *command) func() {
	scope, name := cmd.word(2), cmd.word(3)
	c.wishes = slices.DeleteFunc(c.wishes, func(w wish) bool {
		overlaps := w.scope == scope || inScope(scope, w.scope) || inScope(w.scope, scope)
		return !c.recovering && (cmd.is("dir remove") && w.scope == scope ||
			cmd.is("mirror remove", "mirror disable") && overlaps && w.site == cmd.site ||
			cmd.is("schedule remove", "schedule create") && overlaps && w.schedule == name)
	})
	return func() {
		every, _ := quantity.ParseDuration(cmd.flag("--every")) // schedules by the calendar are not checked
		contested := slices.ContainsFunc(c.imagesIn(scope), func(im *image) bool { return im.directory.contested })
		switch {
		case cmd.Code != 0:
		case cmd.is("mirror add"):
			c.wishes = append(c.wishes, wish{scope: scope, site: cmd.site})
		case cmd.is("schedule create") && every > 0 && !contested:
			if is, _ := isPrimary(cmd.site, scope); is {
				c.wishes = append(c.wishes, wish{scope: scope, schedule: name, every: every, backup: cmd.has("--backup")})
			}
		}
	}
}

// dropUnmirroredSchedules gives up the schedules that a forced promotion of a site would lose, like any other change.
func (c *Checker) dropUnmirroredSchedules(s *world.Site) {
	c.wishes = slices.DeleteFunc(c.wishes, func(w wish) bool {
		if w.schedule == "" {
			return false
		}
		there, _ := query[[]api.Schedule](s, "schedule", "list", w.scope) // without an answer, it may lack all
		return !slices.ContainsFunc(there, func(s api.Schedule) bool { return s.Name == w.schedule })
	})
}

// isDrill reports whether a directory is the clone of a replica, which no site follows.
func (c *Checker) isDrill(directory string) bool {
	all, _ := query[[]api.Directory](c.Primary(directory), "dir", "list") // the caller asks again
	return slices.ContainsFunc(all, func(d api.Directory) bool { return d.Name == directory && d.DrillSince != 0 })
}

// unmetWish returns an error unless an image's replicas have the writes up to a time, and its schedules run.
func (c *Checker) unmetWish(im *image, primary overview.Row, since time.Time) error {
	for _, w := range c.wishes {
		if !inScope(primary.Directory, w.scope) {
			continue
		}
		if w.site != nil {
			if err := c.hasCopy(w.site, im, since); err != nil && !c.isDrill(primary.Directory) {
				return fmt.Errorf("%s: every site says OK, but %w", stuckReplica, err)
			}
			continue
		}
		s, _ := lists.Find(primary.Schedules, func(s api.Schedule) bool { return s.Name == w.schedule })
		recent := func(t time.Time) bool { return c.world.Now().Sub(t).Abs() < 2*w.every+tolerance }
		if !recent(s.LastTaken.Time()) || w.backup && (s.LastBackup == nil || !recent(s.LastBackup.Time.Time())) {
			return fmt.Errorf("%s: every site says OK, but schedule %s of %s has no recent snapshot or backup",
				stuckSchedule, w.schedule, primary.Directory)
		}
	}
	return nil
}
