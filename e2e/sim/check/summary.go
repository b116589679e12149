package check

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/e2e/sim/world"
	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// auditFaults checks that a site does not say OK once a fault of its own nodes has lasted.
func (c *Checker) auditFaults(st status) {
	if len(st.Causes) > 0 || !c.world.UnchangedSince(st.asked.Add(-reportTolerance)) {
		return
	}
	for _, node := range st.site.Nodes {
		if !node.Up() {
			c.fail(hiddenFault, "%s says OK, but its node %s does not run", st.site.Name, node.Name)
		}
		if node.Disk.Exhausted() {
			c.fail(hiddenFault, "%s says OK, but the disk of %s is full", st.site.Name, node.Name)
		}
	}
}

// auditTable checks that the table of pools promises no more than the directories have.
func (c *Checker) auditTable(st status) {
	if c.compareTable(st) == nil {
		return
	}
	// The site may have changed between its status and its lists, so only a difference that lasts counts.
	err := Await(silenceTolerance, func() error {
		again, _ := c.status(st.site) // without an answer, it has no table
		return c.compareTable(again)
	})
	if err != nil {
		c.fail(wrongTable, "%s: %v", st.site.Name, err)
	}
}

func (c *Checker) compareTable(st status) (err error) {
	for _, pool := range st.Protection {
		rows := slices.DeleteFunc(slices.Clone(st.Directories), func(row overview.Row) bool { return row.Pool() != pool.Pool })
		err = errors.Join(err,
			compareCoverage("replica", pool.Replica, rows, replicaAges),
			compareCoverage("backup", pool.Backup, rows, backupAges),
			compareCoverage("snapshot", pool.Snapshot, rows, func(row overview.Row) []float64 { return c.snapshotAges(st, row) }))
	}
	return err
}

// compareCoverage checks one column. agesOf returns the ages in seconds of all that may protect a directory.
func compareCoverage(column string, stated api.Coverage, rows []overview.Row, agesOf func(overview.Row) []float64) error {
	if stated.Have == 0 {
		return nil
	}
	have := 0
	for _, row := range rows {
		if ages := agesOf(row); len(ages) > 0 && slices.Min(ages) <= stated.OldestSeconds+tolerance.Seconds() {
			have++
		}
	}
	if have < stated.Have {
		return fmt.Errorf("it says that %d directories have a %s of at most %.0fs, but only %d have", stated.Have, column, stated.OldestSeconds, have)
	}
	return nil
}

// replicaAges returns the figures that [Checker.auditReplicaAge] compares with the data.
func replicaAges(row overview.Row) (ages []float64) {
	if row.State == overview.SplitBrain {
		return nil
	}
	if row.Role != events.Master {
		return []float64{row.Lag.Seconds}
	}
	for _, r := range row.Replicas {
		if !r.SameSite {
			ages = append(ages, max(r.Seconds, r.SilentFor))
		}
	}
	return ages
}

// backupAges returns the figures that [Checker.auditBackupAge] compares with the data.
func backupAges(row overview.Row) (ages []float64) {
	for _, b := range row.Backups {
		if b.ID != "" {
			ages = append(ages, b.AgeSeconds)
		}
		if b.Continuous != nil && b.Continuous.ID != "" {
			ages = append(ages, b.Continuous.AgeSeconds)
		}
	}
	return ages
}

// snapshotAges returns the age of the newest snapshot of the worst image, or nothing if an image has none.
func (c *Checker) snapshotAges(st status, row overview.Row) []float64 {
	var worst time.Duration
	for _, im := range c.imagesIn(row.Directory) {
		times, err := snapshotTimes(st.site, im)
		switch {
		case err != nil: // the site lacks the image, or does not answer
		case len(times) == 0:
			return nil
		case len(c.around(slices.Max(times).Time())) == 1 && !c.clockWasWrong(st.asked): // no wrong clock has stamped or read it
			worst = max(worst, st.asked.Sub(slices.Max(times).Time()))
		}
	}
	return []float64{worst.Seconds()}
}

func snapshotTimes(s *world.Site, im *image) ([]events.Instant, error) {
	snapshots, err := query[[]api.Snapshot](s, "snap", "list", im.name)
	return lists.Map(snapshots, func(s api.Snapshot) events.Instant { return s.Created }), err
}
