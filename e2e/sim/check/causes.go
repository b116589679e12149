package check

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// auditCauses checks that a site names the true reason for which a replica does not follow, while all sites run and
// reach each other.
func (c *Checker) auditCauses(st status) {
	if !c.world.HealthySince(st.asked.Add(-reportTolerance)) || c.compareCauses(st) == nil {
		return
	}
	// The operator may just have changed something, so only a wrong cause that lasts counts.
	err := Await(reportTolerance, func() error {
		again, _ := c.status(st.site) // without an answer, it names no cause
		return c.compareCauses(again)
	})
	if err != nil && c.world.HealthySince(st.asked) {
		c.fail(wrongCause, "%s: %v", st.site.Name, err)
	}
}

func (c *Checker) compareCauses(st status) (err error) {
	for _, a := range st.Attention {
		// The end of a chain knows only that its neighbor passes nothing on.
		if strings.Contains(a.Message.String(), "has not been heard") && !strings.Contains(a.Message.String(), "through site") {
			err = errors.Join(err, fmt.Errorf("it says that %s %s, but all sites run and reach each other", a.What, a.Message))
		}
	}
	for _, row := range st.Directories {
		if c.directory(row.Directory).contested || row.Transition != "" {
			continue
		}
		if isPaused(row) && row.Lag.Seconds > row.LagAllowed() {
			err = errors.Join(err, st.demandResume(row, st.site.Name))
		}
		for _, r := range row.Replicas {
			if r.State == api.ReplicaSilent && !r.SameSite && c.isPausedAt(r.Site, row.Directory) {
				err = errors.Join(err, st.demandResume(row, r.Site))
			}
		}
	}
	return err
}

func isPaused(row overview.Row) bool {
	return row.Role == events.Slave && row.Paused && row.State == overview.Stopped && row.Ended == nil
}

func (c *Checker) isPausedAt(site, directory string) bool {
	all, _ := query[[]overview.Mirror](c.world.Site(site), "mirror", "status", directory) // without an answer, nothing is demanded
	m, found := lists.Find(all, func(m overview.Mirror) bool { return m.Directory == directory })
	return found && isPaused(overview.Row{Mirror: m})
}

var firstCommand = regexp.MustCompile(`tidemark (.*)`)

// demandResume returns an error unless a warning names a pause, and its first command ends that at a site.
func (st status) demandResume(row overview.Row, site string) error {
	resume := "--context " + site + " mirror resume "
	resumes := slices.ContainsFunc(st.Attention, func(a overview.Attention) bool {
		command := firstCommand.FindStringSubmatch(a.Do.String())
		return strings.Contains(a.Message.String(), "paused") && command != nil && strings.HasPrefix(command[1], resume)
	})
	if !resumes {
		return fmt.Errorf("a replica of %s is paused, but no warning says so and begins with `%s`", row.Directory, resume)
	}
	return nil
}
