package check

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"time"

	"tidemark/e2e/sim/model"
	"tidemark/e2e/sim/world"
	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	// The operator looks at every site once in a round, and follows one piece of advice.
	roundsMax  = 60
	roundPause = 10 * time.Second
	// stallTimeout is how long a problem may stay the same. It exceeds the five minutes for which a gateway waits.
	stallTimeout = 6 * time.Minute
	// quietRounds pass first, in which the sites notice that the faults have ended.
	quietRounds = 2
)

// gistOfProblem matches the rule, the site and the subject, but none of the figures that change.
var gistOfProblem = regexp.MustCompile(`(?m)^\S+ (\S+ says: [^:]*)?`)

// Recover ends all faults, and follows the advice of status until every site says OK and all protection works.
func (c *Checker) Recover() error {
	if err := c.world.EndFaults(); err != nil {
		return err
	}
	c.recovering = true
	defer func() { c.recovering = false }()
	var problem error
	seen, progressed := map[string]bool{}, time.Now()
	for round := 0; round < roundsMax && time.Since(progressed) < stallTimeout; round++ {
		time.Sleep(roundPause)
		var sites []status
		if sites, problem = c.survey(); problem == nil {
			problem = c.exercise(sites)
		}
		if problem == nil {
			c.endContests()
			c.noteOwners(sites)
			c.Audit()
			return nil
		}
		c.world.Logf("checker", "%v", problem)
		if gist := fmt.Sprint(gistOfProblem.FindAllString(problem.Error(), -1)); !seen[gist] {
			seen[gist], progressed = true, time.Now()
		}
		troubled := slices.DeleteFunc(sites, func(st status) bool { return len(st.Causes) == 0 })
		if round >= quietRounds && len(troubled) > 0 {
			c.followAdvice(troubled[rand.N(len(troubled))])
		}
	}
	c.logUsage() // a deadlock shows only in the stacks
	c.report(problem.Error())
	return nil
}

// survey returns the status of the sites that answer, and an error unless all say OK.
func (c *Checker) survey() (sites []status, problems error) {
	for _, s := range c.world.Sites {
		st, err := c.status(s)
		if err != nil {
			problems = errors.Join(problems, fmt.Errorf("%sstatus: %w", stuck, err))
			continue
		}
		sites = append(sites, st)
		c.auditSides(st)
		for _, row := range st.Directories {
			c.endOwnFaults(s, row)
		}
		for _, cause := range st.Causes {
			problems = errors.Join(problems, fmt.Errorf("%s%s: %s says: %s: %s; it advises: %s %s",
				stuck, cause.Condition, s.Name, cause.What, cause.Message, cause.Advice, cause.Command))
		}
	}
	return sites, problems
}

// endOwnFaults ends what the operator has done to a directory that keeps a site from being OK.
func (c *Checker) endOwnFaults(s *world.Site, row overview.Row) {
	if row.Paused {
		c.Start(s, []string{"mirror", "resume", row.Directory})()
	}
	// A replica's schedule backs up the snapshots that one of the primary takes.
	takesSnapshots := slices.ContainsFunc(row.Schedules, func(s api.Schedule) bool { return !s.BackupOnly })
	for _, schedule := range row.Schedules {
		if !takesSnapshots {
			c.Start(s, []string{"schedule", "remove", row.Directory, schedule.Name})()
		}
	}
}

// exercise lets a guest write to every image, and returns an error unless the writes arrive wherever they should.
func (c *Checker) exercise(sites []status) error {
	for _, im := range c.images {
		primary, exists, err := locate(sites, im)
		if err != nil {
			return err
		}
		if !exists {
			c.observe(im, model.Absent())
			continue
		}
		if err := c.writeOnce(im); err != nil {
			return fmt.Errorf("%s: every site says OK, but %w", stuckGuest, err)
		}
		written := c.world.Now()
		if err := Await(tolerance, func() error { return c.unmetWish(im, primary, written) }); err != nil {
			return err
		}
	}
	return nil
}

// locate returns the primary's row of an image's directory, and whether that has the image.
func locate(sites []status, im *image) (primary overview.Row, exists bool, err error) {
	for _, st := range sites {
		row, found := st.row(im.directory.name)
		if !found || row.Role != events.Master {
			continue
		}
		images, err := query[[]api.Image](st.site, "image", "list", row.Directory)
		if err != nil {
			return row, false, fmt.Errorf("%s: every site says OK, but %w", stuckGuest, err)
		}
		if slices.ContainsFunc(images, func(i api.Image) bool { return i.Name == im.name }) {
			return row, true, nil
		}
	}
	return primary, false, nil
}

func (c *Checker) writeOnce(im *image) error {
	g := im.guest
	if g.vm != nil {
		return c.awaitMachine(im)
	}
	if !g.wanted {
		defer c.StopGuest(im.name)
	}
	usual := g.pace
	defer func() { g.pace = cmp.Or(usual, g.pace) }()
	if !slices.Contains(g.images, im) {
		g.images = append(g.images, im)
	}
	c.run(g, g.hosts, 10*time.Millisecond)
	return c.AwaitWrites(im.name, roundPause+3*usual)
}
