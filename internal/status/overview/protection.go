package overview

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
)

// PoolProtection says what a pool would lose now. Its keys are part of the interface.
type PoolProtection struct {
	Pool string `json:"pool"`
	api.Protection
	Copies api.CopyCount `json:"copies"`
}

// Protection returns, for each pool, how many directories have a replica, a snapshot and a backup, and how old those
// are. The pools are in the order of s.Map.Pools. A directory that no host has reported counts as unknown.
func (s Survey) Protection() []PoolProtection {
	// A brief survey has only the sums that the hosts and policy have reported. A full one adds up its own rows.
	sums, copies := s.Reports.Protection, s.Copies
	if len(s.Rows) >= s.Map.DirectoryCount() {
		sums = map[string]api.Protection{}
		for _, row := range s.Rows {
			sums[row.Pool()] = sums[row.Pool()].Plus(row.Protection(s.At))
		}
	}
	if len(s.Map.Directories) > 0 {
		copies = map[string]api.CopyCount{}
		for _, d := range s.Map.Directories {
			copies[d.Pool] = copies[d.Pool].Plus(d.CopyCount())
		}
	}

	all := make([]PoolProtection, len(s.Map.Pools))
	for i, p := range s.Map.Pools {
		known := sums[p.Pool]
		unaccounted := max(0, p.Directories-known.Directories)
		all[i] = PoolProtection{Pool: p.Pool, Protection: known.Plus(unknownProtection(unaccounted)), Copies: copies[p.Pool]}
	}
	return all
}

// TotalProtection sums up several pools. The result has no name.
func TotalProtection(pools []PoolProtection) (total PoolProtection) {
	for _, p := range pools {
		total.Protection = total.Plus(p.Protection)
		total.Copies = total.Copies.Plus(p.Copies)
	}
	return total
}

// ProtectionOf returns, by pool, how many of a host's directories have a replica, a snapshot and a backup, and how old
// those are.
func ProtectionOf(all []api.ReportedStatus, now time.Time) map[string]api.Protection {
	sums := map[string]api.Protection{}
	for _, s := range all {
		row := RowOfStatus(s)
		sums[row.Pool()] = sums[row.Pool()].Plus(row.Protection(now))
	}
	return sums
}

// addProtection adds a host's sums.
func (r *Reports) addProtection(report api.Report) {
	for pool, p := range report.Protection {
		if r.Protection == nil {
			r.Protection = map[string]api.Protection{}
		}
		r.Protection[pool] = r.Protection[pool].Plus(p)
	}
}

func unknownProtection(directories int) api.Protection {
	unknown := api.Coverage{Unknown: directories}
	return api.Protection{Directories: directories, Replica: unknown, Snapshot: unknown, Backup: unknown}
}

// Protection returns whether one directory has a replica, a snapshot and a backup, and the age of the newest of each
// kind. It counts only what exists, and not what is configured or due. A kind stays unknown if the host has not
// reported enough to tell.
func (row Row) Protection(now time.Time) api.Protection {
	p := unknownProtection(1)
	contents := row.contents
	if row.Role == events.Master {
		p.Primaries = 1
	}
	cannotTakeOver := row.Unpromotable || row.State == SplitBrain
	replicasKnown := contents != nil || cannotTakeOver || len(row.Replicas) > 0
	if replicasKnown && (cannotTakeOver || !row.Lag.Unknown) {
		p.Replica = row.coverage(row.replicaAges()...)
	}

	switch {
	case contents == nil: // the host has not reported the directory's images and snapshots
		return p
	case contents.Images == 0, row.hasEnded(): // nothing changes that could need a newer snapshot or backup
		p.Snapshot = api.Coverage{}
		p.Backup = api.Coverage{}
		return p
	case contents.Snapshots == 0 || contents.WithoutSnapshot > 0:
		p.Snapshot = row.coverage()
	case contents.LastSnapshot != 0:
		p.Snapshot = row.coverage(now.Sub(contents.LastSnapshot.Time()).Seconds())
	}

	var ages []float64             // of the backups
	unknown := row.Replaced != nil // a replaced primary does not report its backups
	for _, b := range row.Backups {
		if c := b.Continuous; c != nil && c.AgeUnknown {
			unknown = true
		} else if c != nil && c.ID != "" {
			ages = append(ages, max(c.AgeSeconds, row.Lag.Seconds)) // a replica of release 0.6.0 leaves its lag out
		}
		if b.AgeUnknown {
			unknown = true
		} else if b.ID != "" {
			ages = append(ages, b.AgeSeconds)
		}
	}
	if len(ages) > 0 || !unknown {
		p.Backup = row.coverage(ages...)
	}
	return p
}

// replicaAges returns the lag in seconds of each replica that could take over the directory. At a replica, that is only
// its own lag. A lag keeps growing while there is no contact. The result is empty if no replica could take over.
func (row Row) replicaAges() (ages []float64) {
	switch {
	case row.State == SplitBrain || row.Unpromotable || row.Replaced != nil || row.hasEnded():
		return nil
	case row.Role != events.Master && len(row.Quarantined) > 0: // its lag does not count what such an image lacks
		return nil
	case row.Role != events.Master:
		return []float64{row.Lag.Seconds}
	}
	for _, r := range row.Replicas {
		if r.CanTakeOver() && !row.hasReplaced(r.Site) {
			ages = append(ages, max(r.Seconds, r.SilentFor))
		}
	}
	return ages
}

// coverage returns the directory's protection by one kind of copy, such as backups. ages has the age in seconds of each
// such copy, and the youngest counts. Without ages, the directory counts as unprotected.
func (row Row) coverage(ages ...float64) api.Coverage {
	if len(ages) == 0 {
		return api.Coverage{None: 1}
	}
	return api.Coverage{Have: 1, Oldest: row.Directory, OldestSeconds: max(0, slices.Min(ages))}
}

// CoverageText formats how well directories are protected by replicas, by snapshots or by backups. For example, "3m, 2
// without" means that the worst protected directory would lose three minutes of writes, and that two more have no
// protection. Other results are "3m", "none" and "unknown". The result is empty if no directory needs that protection.
func CoverageText(c api.Coverage) string {
	var parts []string
	switch {
	case c.Have > 0:
		parts = append(parts, quantity.Age(c.OldestSeconds))
	case c.None > 0 && c.Unknown == 0:
		return "none"
	case c.Unknown > 0 && c.None == 0:
		return "unknown"
	}
	if c.None > 0 {
		parts = append(parts, fmt.Sprint(c.None, " without"))
	}
	if c.Unknown > 0 {
		parts = append(parts, fmt.Sprint(c.Unknown, " unknown"))
	}
	return strings.Join(parts, ", ")
}

// CopiesText formats the number of copies, as "3", "1-3" or "unknown". It is empty without directories.
func (p PoolProtection) CopiesText() string {
	switch c := p.Copies; {
	case p.Directories == 0:
		return ""
	case c.Directories == 0:
		return "unknown"
	case c.Fewest < c.Most:
		return fmt.Sprintf("%d-%d", c.Fewest, c.Most)
	}
	return strconv.Itoa(p.Copies.Most)
}
