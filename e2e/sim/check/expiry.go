package check

import (
	"slices"
	"time"

	"tidemark/e2e/sim/world"
	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const expiredEarly = "safe/expiry"

// promise is a moment that an audit has found in a primary's history or continuous backup. That must reach back to it
// until its retention is over, in true time.
type promise struct {
	site      *world.Site
	directory string
	of        string
	position  events.Position
	until     time.Time
}

// endsPromises reports whether a command may shorten a retention, remove what it keeps, or replace a primary's copy.
func (cmd *command) endsPromises() bool {
	return cmd.is("history set", "schedule create", "schedule remove", "backup remove", "dir remove", "pool remove", "journal",
		"failover", "failback", "plan", "mirror promote", "mirror demote", "mirror resync")
}

// auditExpiry holds a primary to the promises of earlier audits, and records those of this one.
func (c *Checker) auditExpiry(st status, row overview.Row) {
	if row.Role != events.Master || c.directory(row.Directory).contested || slices.ContainsFunc(c.running, (*command).endsPromises) {
		return
	}
	demand := func(of string, oldest events.Position, keep time.Duration) {
		c.promises = slices.DeleteFunc(c.promises, func(p promise) bool { return c.world.Now().After(p.until) })
		for _, p := range c.promises {
			if p.site == st.site && p.directory == row.Directory && p.of == of && oldest > p.position {
				c.fail(expiredEarly, "the %s of %s at %s begins at %v, but must keep %v for another %s",
					of, row.Directory, st.site.Name, oldest, p.position, p.until.Sub(c.world.Now()).Round(time.Second))
			}
		}
		// Without the host's answer the present position is unknown, and the oldest moment may be about to expire.
		if row.Received != 0 {
			c.promises = append(c.promises, promise{st.site, row.Directory, of, max(oldest, row.Received), st.asked.Add(keep - tolerance)})
		}
	}
	past, err := query[api.RetainedHistory](st.site, "history", row.Directory)
	if err == nil && past.Reaches != nil && past.KeepBytes == 0 && !c.world.DisksFilled() { // a history gives way for space
		demand("history", past.Reaches.Position, seconds(past.KeepSeconds))
	}
	for _, s := range row.Schedules {
		if s.LastBackup == nil || s.LastBackup.Continuous == nil || s.LastBackup.Continuous.ID == "" {
			continue
		}
		// A list that fails proves nothing, and auditRepository reports it.
		moments, _ := query[[]api.Backup](st.site, "backup", "list", "--repo", world.Repository, row.Directory, "--moments")
		if moments = slices.DeleteFunc(moments, func(b api.Backup) bool { return b.Base == "" }); len(moments) > 0 {
			oldest := slices.Min(lists.Map(moments, func(b api.Backup) events.Position { return b.Position }))
			demand("continuous backup", oldest, seconds(float64(s.Backup.ContinuousKeepSeconds)))
		}
	}
}
