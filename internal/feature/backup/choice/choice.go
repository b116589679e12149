// Package choice decides which backup of a directory is the latest, or the latest up to a time. It does no I/O.
//
// A time only selects the candidates. Their order comes from what the heads record:
//
//  1. A site has one directory of a name at a time. So the backup that it has made last stands for the site, unless
//     another of its backups has a later position of the same history.
//  2. A site drops out if a backup of another site continues that one: after a fail-over, or after a restore.
//  3. If several sites remain, the user must choose.
package choice

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/lineage"
)

// Query says which backups are candidates. The zero value admits all.
type Query struct {
	// Until is the time of the last snapshot that counts. A whole second lasts to its end, as lists show no fractions.
	Until events.Instant
	// From is the name or the UUID of the site that has made them.
	From string
}

// reaches reports whether a time is within Until.
func (q Query) reaches(at events.Instant) bool {
	return q.Until == 0 || at <= q.Until || at.Time().Truncate(time.Second).Equal(q.Until.Time())
}

func (q Query) admits(b repo.Backup) bool {
	return q.reaches(b.Time) && (q.From == "" || q.From == b.Site || q.From == b.SiteUUID())
}

// ErrCompeting is matched by the error for a directory whose backups at two sites do not continue each other.
var ErrCompeting = errors.New("has backups of several sites, and none continues the others")

// Latest returns the latest complete backup of a directory among those that q admits. It fails with [fault.NotFound] if
// there is no such backup, and with [fault.Corrupt] if an unreadable backup may be later. It fails with [ErrCompeting]
// if several sites have backups and none continues the others.
func Latest(all []repo.Listed, directory string, q Query) (repo.Backup, error) {
	var candidates backups
	for _, l := range all {
		if l.State == repo.Complete && l.Directory == directory && q.admits(l.Backup) && !OnlyDrafts(l.Backup) {
			candidates = append(candidates, l.Backup)
		}
	}
	ends := candidates.ends()
	if len(ends) > 1 {
		return repo.Backup{}, fault.New(fault.Usage, "%s %w: choose %s", directory, ErrCompeting, ends.options())
	}

	// Rather than return an older backup, fail if an unreadable one may be later.
	for _, l := range all {
		unreadableCandidate := l.State == repo.Unreadable && repo.MayBeOf(l.ID, directory) && q.reaches(l.Time)
		if !unreadableCandidate {
			continue
		}
		if l.IsLostBase() {
			if len(ends) == 0 || ends[0].Time < l.Time { // the base that replaces it may have the same time
				return repo.Backup{}, fault.New(fault.Corrupt, "backup %s may be the latest of %s: %s", l.ID, directory, l.Gap)
			}
			continue
		}
		// Only the ID of this backup is known, and that gives its time in whole seconds.
		if len(ends) == 0 || ends[0].Time.Sub(l.Time) < time.Second {
			return repo.Backup{}, fault.New(fault.Corrupt, "backup %s is unreadable, and may be the latest of %s", l.ID, directory)
		}
	}
	if len(ends) == 0 {
		return repo.Backup{}, fault.New(fault.NotFound, "%s has no backup%s", directory, q.Text())
	}
	return ends[0], nil
}

// Chooser returns a chooser for [repo.Repository.WithMoments] that picks a directory's backup as [Latest] does. It
// ignores the backups for which skips reports true. skips may be nil.
func (q Query) Chooser(skips func(repo.Listed) bool) repo.Chooser {
	return repo.Chooser{Reaches: q.reaches, Choose: func(all []repo.Listed) string {
		directory := all[0].Directory
		if skips != nil {
			all = slices.DeleteFunc(slices.Clone(all), skips)
		}
		b, _ := Latest(all, directory, q) // the caller calls Latest again, and gets the error then
		return b.ID
	}}
}

// Text returns the words that follow "no backup" in a message.
func (q Query) Text() (text string) {
	if q.From != "" {
		text = fmt.Sprintf(" of site %.80q", q.From)
	}
	if q.Until != 0 {
		text += " up to " + q.Until.Time().Format(time.RFC3339)
	}
	return text
}

// Directories returns the sorted names that have a complete backup.
func Directories(all []repo.Listed) (names []string) {
	for _, l := range all {
		if l.State == repo.Complete {
			names = append(names, l.Directory)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Unnamed returns the unreadable backups of the directories that have no complete backup, so that their names are unknown.
func Unnamed(all []repo.Listed, q Query) []repo.Listed {
	named := Directories(all)
	return slices.DeleteFunc(slices.Clone(all), func(l repo.Listed) bool {
		if l.State != repo.Unreadable || !q.reaches(l.Time) {
			return true
		}
		return slices.ContainsFunc(named, func(name string) bool { return repo.MayBeOf(l.ID, name) })
	})
}

// copyPattern matches the temporary names of an image from the trash, and of a clone that is copied.
var copyPattern = regexp.MustCompile(`\.(restoring|cloning-[0-9a-f]{8})$`)

// IsDraft reports whether an image was backed up while a restore, an import or a clone was filling it.
func IsDraft(image repo.Image) bool {
	name := image.Names[0]
	return repo.IsDraft(name) || strings.HasSuffix(name, api.ImportSuffix) || copyPattern.MatchString(name)
}

// OnlyDrafts reports whether a backup has no images but drafts (see [IsDraft]), as a schedule's backup may.
func OnlyDrafts(b repo.Backup) bool {
	return !slices.ContainsFunc(b.Images, func(image repo.Image) bool { return !IsDraft(image) })
}

// backups are complete, and of one name.
type backups []repo.Backup

// ends returns the candidates for a directory's latest backup: the last backup of each site, unless a backup of another
// site continues it. More than one result means that the sites' histories compete.
func (all backups) ends() backups {
	bySite := map[string]backups{}
	for _, b := range all {
		bySite[b.SiteUUID()] = append(bySite[b.SiteUUID()], b)
	}
	var last backups
	rank := all.ranking()
	for _, own := range bySite {
		last = append(last, own.last(rank))
	}
	slices.SortFunc(last, func(a, b repo.Backup) int { return cmp.Compare(a.ID, b.ID) })
	if ends := slices.DeleteFunc(slices.Clone(last), all.continuedElsewhere); len(ends) > 0 {
		return ends
	}
	return last // every site's last backup is continued by another site, so none is preferred
}

// ranking returns a function that ranks backups in the order in which they were made. The rank comes from a backup's
// sequence number. A whole backup takes the number after those of the whole backups that are left, and ignores the
// moments of continuous backups. So a moment's number can exceed that of a later whole backup, even one of a newer
// directory with the same name. Therefore a moment whose number exceeds that of its own history's last whole backup
// ranks just after that backup. The numbers are doubled to leave room for such ranks.
func (all backups) ranking() func(repo.Backup) uint64 {
	lastWhole := map[string]uint64{}
	for _, b := range all {
		if !b.IsMoment() {
			lastWhole[b.History] = max(lastWhole[b.History], b.Sequence)
		}
	}
	return func(b repo.Backup) uint64 {
		if last, ok := lastWhole[b.History]; ok && b.Sequence > last {
			return 2*last + 1
		}
		return 2 * b.Sequence
	}
}

// last returns the latest of one site's backups, and reorders all. That is the backup that was made last according to
// rank, unless another backup continues it to a later position.
func (all backups) last(rank func(repo.Backup) uint64) repo.Backup {
	// Sort the backups, the last made first. Their ranks count only if every one has recorded a sequence.
	allRanked := !slices.ContainsFunc(all, func(b repo.Backup) bool { return b.Sequence == 0 })
	slices.SortFunc(all, func(a, b repo.Backup) int {
		if allRanked && rank(a) != rank(b) {
			return cmp.Compare(rank(b), rank(a))
		}
		// Two continuous backups may have a moment at one position. The later base wins: only it has a repair's corrections.
		return cmp.Or(cmp.Compare(b.Started, a.Started), cmp.Compare(b.Continuous.Base, a.Continuous.Base), cmp.Compare(b.ID, a.ID))
	})

	// A later position of the same history wins over the order of making.
	last := all[0]
	for _, b := range all {
		if b.Position > last.Position && all.continues(b, last) {
			last = b
		}
	}
	return last
}

// continuedElsewhere reports whether another site has a backup that continues old. That is either a later backup of the
// same history, or a backup of a directory that was restored from old or from a continuation of old.
func (all backups) continuedElsewhere(old repo.Backup) bool {
	covering := map[string]bool{old.ID: true} // old, and the backups whose history passes through it
	for _, b := range all {
		if all.continues(b, old) {
			covering[b.ID] = true
		}
	}
	return slices.ContainsFunc(all, func(b repo.Backup) bool {
		// Two backups at the same position continue each other. The higher ID counts as the later, so that one of them remains.
		later := covering[b.ID] && (b.Position > old.Position || b.ID > old.ID)
		return b.SiteUUID() != old.SiteUUID() && (later || covering[b.RestoredFrom])
	})
}

// continues reports whether the history of b passes through the position of old.
func (all backups) continues(b, old repo.Backup) bool {
	switch {
	case b.Position < old.Position || !b.SameDirectory(old):
		return false
	case len(b.Claims) == 0:
		return all.continuesWithoutClaims(b, old)
	}

	// Two histories may have used the same tag, so the chains of its claim must agree where both are known.
	ours := chainOf(b, old.Position.Tag())
	theirs := chainOf(old, old.Position.Tag())
	sameClaim := ours == theirs || ours == 0 || theirs == 0
	history := lineage.History{Tags: lists.Map(b.Claims, func(c repo.Claim) events.TagClaimed {
		return events.TagClaimed{Tag: c.Tag, Predecessor: events.Mark{Position: c.After}}
	})}
	return !history.Lacks(old.Position) && sameClaim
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

// chainOf returns the chain of a tag's claim, or zero if the backup has not recorded that tag.
func chainOf(b repo.Backup, tag events.Tag) events.Chain {
	claim, _ := lists.Find(b.Claims, func(c repo.Claim) bool { return c.Tag == tag })
	return claim.Chain
}

// options returns, for an error message, the --from option that selects each backup's site. A site that was rebuilt may
// have its old name, so a name that occurs twice is replaced by the site's UUID.
func (all backups) options() string {
	return strings.Join(lists.Map(all, func(b repo.Backup) string {
		site := b.Site
		if lists.Count(all, func(other repo.Backup) bool { return other.Site == site }) > 1 {
			site = b.SiteUUID()
		}
		return fmt.Sprintf("--from %s (backup %s, at position %s)", site, b.ID, b.Position)
	}), " or ")
}
