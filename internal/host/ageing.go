package host

import (
	"context"
	"slices"
	"time"

	"tidemark/events"
)

// Ageing returns the feature that saves [Copy.Ages], the count of how long the copy has run with each position. The
// count is saved only while something in the directory expires by age: the history, the trash or a continuous backup.
// Every role has the feature, so a copy that takes over has a count of its own. The parameter site returns the
// site-wide schedules that only back up the directory.
func (c *Copy) Ageing(stage Stage, site func() map[string]events.TreeScheduleSet) Feature {
	retentions := func() []time.Duration {
		history, _, _ := c.Store.RestorePoints().Points()
		all := []time.Duration{history.Keep, c.Store.Trash().Retention()}
		add := func(s events.ScheduleSettings) {
			all = append(all, time.Duration(s.Backup.ContinuousKeepSeconds)*time.Second)
		}
		for _, s := range c.Store.Schedules().Schedules {
			add(s.Settings)
		}
		for _, s := range site() {
			add(s.Settings)
		}
		return slices.DeleteFunc(all, func(keep time.Duration) bool { return keep <= 0 })
	}
	return Feature{Stage: stage, Start: func(context.Context) func() { return c.Ages.Start(retentions) }}
}
