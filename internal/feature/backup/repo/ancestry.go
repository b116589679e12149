package repo

import (
	"cmp"
	"regexp"
	"strings"

	"tidemark/events"
)

// ClaimsMax bounds [Ancestry].Claims.
const ClaimsMax = 256

// Ancestry orders the backups of a name without a clock. Release 0.3.0 has recorded none.
type Ancestry struct {
	// History identifies the directory, at every site.
	History string `json:"history,omitempty"`
	// Claims are the last tags up to the backup's position, the oldest first.
	Claims []Claim `json:"claims,omitempty"`
	// Sequence exceeds that of every backup of the name that the repository had when this one began.
	Sequence uint64 `json:"sequence,omitempty"`
	// RestoredFrom is the ID of the backup with which the directory began, if that is known.
	RestoredFrom string `json:"restored_from,omitempty"`
}

// Claim is the beginning of a tag.
type Claim struct {
	Tag   events.Tag      `json:"tag"`
	Chain events.Chain    `json:"chain"`
	After events.Position `json:"after"` // the last entry that it continues
}

// Schedule is a schedule that a directory had at its backup.
type Schedule struct {
	Name     string                  `json:"name"`
	Tree     string                  `json:"tree,omitempty"` // from which the directory had it
	Settings events.ScheduleSettings `json:"settings"`
}

// SiteUUID identifies the site that has made the backup.
func (b Backup) SiteUUID() string {
	site, _, _ := strings.Cut(b.Writer, "/")
	return site
}

// SameDirectory reports whether two backups are known to be of the same directory, even if different sites have made
// them. If the history of either is unknown, they must have the same writer.
func (b Backup) SameDirectory(other Backup) bool {
	if b.historyID() == "" || other.historyID() == "" {
		return b.Writer == other.Writer
	}
	return b.historyID() == other.historyID()
}

// historyID returns the ID of the backup's history, or "". Release 0.3.0 has recorded it only in scheduled backups, as the
// first part of Series. Decoding does not fill in History from there, because readers take it to come with claims.
func (b Backup) historyID() string {
	ofSeries, _, _ := strings.Cut(b.Scheduled.Series, "/")
	return cmp.Or(b.History, ofSeries)
}

// DraftSuffix ends the names that the images of a backup have while they are restored. The end of the backup's ID tells
// them from any image of a user.
func DraftSuffix(id string) string { return ".restoring-" + id[len(id)-8:] }

var draftPattern = regexp.MustCompile(`\.restoring-[0-9a-f]{8}$`)

// IsDraft reports whether a name ends like a [DraftSuffix].
func IsDraft(name string) bool { return draftPattern.MatchString(name) }
