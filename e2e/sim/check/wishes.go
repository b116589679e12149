package check

import (
	"fmt"
	"slices"
	"time"

	"tidemark/e2e/sim/world"
	"tidemark/events"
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
	made     time.Time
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
				c.wishes = append(c.wishes, wish{scope: scope, schedule: name, every: every, backup: cmd.has("--backup"), made: c.world.Now()})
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
		if !w.hasRunWithin(2*w.every+tolerance, primary, c.world.Now()) {
			return fmt.Errorf("%s: every site says OK, but schedule %s of %s has no recent snapshot or backup",
				stuckSchedule, w.schedule, primary.Directory)
		}
	}
	return nil
}

// hasRunWithin reports whether a primary lists a snapshot of a schedule, and a backup if it is to make them, from a period
// around a time.
func (w wish) hasRunWithin(period time.Duration, primary overview.Row, now time.Time) bool {
	s, _ := lists.Find(primary.Schedules, func(s api.Schedule) bool { return s.Name == w.schedule })
	recent := func(t events.Instant) bool { return now.Sub(t.Time()).Abs() < period }
	backedUp := s.LastBackup != nil && recent(s.LastBackup.Time)
	return recent(s.LastTaken) && (backedUp || !w.backup)
}

// auditSchedules checks a primary that says OK. A schedule that fails shows at once, but one that is only slow may take an hour.
func (c *Checker) auditSchedules(st status, row overview.Row) {
	d := c.directory(row.Directory)
	for _, w := range c.wishes {
		if w.schedule == "" || row.Role != events.Master || !inScope(row.Directory, w.scope) {
			continue
		}
		period := 2*w.every + silenceTolerance
		if !c.world.UnchangedSince(st.asked.Add(-period)) || slices.ContainsFunc(c.world.Hosts, c.world.Slowed) {
			period += time.Hour
		}
		since := st.asked.Add(-period)
		if w.made.After(since) || d.moved.After(since) || d.contested || c.wasEmpty(d.name, since) || c.clockWasWrong(since) {
			continue
		}
		if !w.hasRunWithin(period, row, st.asked) {
			c.fail(staleSchedule, "%s says OK, but schedule %s of %s has made no snapshot or backup for %s", st.site.Name, w.schedule, d.name, period)
		}
	}
}

// clockWasWrong reports whether a node's clock has been wrong since a time.
func (c *Checker) clockWasWrong(since time.Time) bool {
	return slices.ContainsFunc(c.world.WrongClocks(), func(w *world.WrongClock) bool { return w.To.IsZero() || w.To.After(since) })
}
