package choice

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/internal/feature/backup/repo"
)

// SameDirectory reports whether two backups are known to be of one directory, at whichever sites. Release 0.3.0 has
// recorded its identity only in the series of a schedule.
func SameDirectory(a, b repo.Backup) bool {
	history := func(b repo.Backup) string {
		ofSeries, _, _ := strings.Cut(b.Scheduled.Series, "/")
		return cmp.Or(b.History, ofSeries)
	}
	if history(a) == "" || history(b) == "" {
		return a.Writer == b.Writer
	}
	return history(a) == history(b)
}

// continuesWithoutClaims is [backups.continues] for a backup of release 0.3.0. A new primary numbers its series on from
// the last backup that its history has, so a number that it uses again shows a branch.
func (all backups) continuesWithoutClaims(b, old repo.Backup) bool {
	if b.Writer == old.Writer || b.Position.Tag() == old.Position.Tag() {
		return b.Time >= old.Time // or a site has gone back to an archive, and used the position again
	}
	series := old.Scheduled.Series
	if b.Scheduled.Series != series {
		return false
	}
	branched := slices.ContainsFunc(all, func(other repo.Backup) bool {
		return other.Scheduled.Series == series && other.Position > old.Position && other.Scheduled.Number <= old.Scheduled.Number
	})
	return !branched
}
