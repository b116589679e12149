package overview

import (
	"fmt"
	"slices"

	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// repositoryWarnings reports each repository with damaged backups once, although several hosts know of it.
func (r Reports) repositoryWarnings() (found []Warning) {
	for _, h := range r.Repositories {
		subject := "repository " + h.Repo
		if slices.ContainsFunc(found, func(w Warning) bool { return w.What == subject }) {
			continue
		}
		message := fmt.Sprintf("%d of its backups cannot be restored whole; the newest is %s", h.Damaged, h.Newest)
		do := hints.Do("see whether to make a new backup, or to salvage and remove those that none can repair",
			hints.Here("backup", "verify", "--repo", h.Repo))
		found = append(found, Warn(condition.BackupDamaged, Named(subject), message, do))
	}
	return found
}
