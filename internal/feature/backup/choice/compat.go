package choice

import (
	"cmp"
	"slices"
	"strings"

	"tidemark/internal/feature/backup/repo"
)

// SameDirectory reports whether two backups are known to be of the same directory, even if different sites have made
// them. It compares their history IDs. Release 0.3.0 recorded that ID only in scheduled backups, as the first part of
// Series. If either ID is unknown, the backups must have the same writer.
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

// continuesWithoutClaims reports whether the history of b passes through the position of old, for a backup b of release
// 0.3.0, which recorded no claims. If the writer or the tag is the same, the times decide. Otherwise both backups must
// be of the same schedule, and the schedule's numbering decides. A new primary continues the numbering from the last
// backup in its own history. So if a backup at a later position has old's number or a lower one, the new primary's
// history lacks old.
func (all backups) continuesWithoutClaims(b, old repo.Backup) bool {
	if b.Writer == old.Writer || b.Position.Tag() == old.Position.Tag() {
		// b's position is not before old's. If b is the older all the same, a site has gone back to an archive, and has used
		// those positions again for other entries.
		return b.Time >= old.Time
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
