package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/quantity"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
)

const versionedNote = "the bucket is versioned, so deleting frees no space: a lifecycle rule must expire its noncurrent versions and delete markers"

// backupRows prints a table of backups, with the column STATE only if states is set. SITE and NOTES come last, because
// scripts count the columns before them.
func backupRows(t *term.Table, states bool, backups ...api.Backup) {
	const stateColumn = 7
	row := func(cells ...any) {
		if !states {
			cells = slices.Delete(cells, stateColumn, stateColumn+1)
		}
		t.Row(cells...)
	}
	row("ID", "DIRECTORY", "TIME", "POSITION", "DATA", "ADDED", "LABEL", "STATE", "SITE", "NOTES")
	for _, b := range backups {
		data := quantity.Size(b.Bytes)
		added := quantity.Size(b.StoredBytes)
		if b.Base != "" && b.Base != b.ID { // a listing has no sizes for a moment of a continuous backup
			data = ""
			added = ""
		}
		if b.State != string(repo.Complete) && b.Bytes == 0 { // the size is not known
			data = ""
		}
		row(b.ID, b.Directory, b.Time.Time().Format(time.RFC3339), b.Position, data, added, b.Label, b.State, b.Site, backupNotes(b))
	}
}

// backupNotes returns the NOTES cell of a backup in a table. A continuous backup consists of a base, which covers all
// data, and of moments, which are later points in time that can be restored. Both have the base's ID in b.Base.
func backupNotes(b api.Backup) string {
	var notes []string
	if b.Damage != "" {
		notes = append(notes, "damaged")
	}
	if b.Base == b.ID {
		notes = append(notes, "continuous base")
	} else if b.Base != "" {
		notes = append(notes, "moment")
	}
	if b.Gap != "" {
		notes = append(notes, "stops at a gap")
	}
	if b.Frozen {
		notes = append(notes, "frozen")
	}
	if len(b.Omitted) > 0 {
		notes = append(notes, "omits "+omittedText(b))
	}
	return strings.Join(notes, "; ")
}

func imageNamesOf(b api.Backup) (names []string) {
	for _, image := range b.Images {
		names = append(names, image.Names...)
	}
	return names
}

// omittedText names the images that a backup lacks, with the reasons that it has recorded. Those have their names from
// the backup's start, and the others from its snapshot. So after a rename, one name can stand for two images.
func omittedText(b api.Backup) string {
	names := slices.Clone(b.Omitted)
	held := imageNamesOf(b)
	for i, name := range names {
		if slices.Contains(held, name) {
			names[i] = "another image that was later called " + name
		}
		if why := b.OmittedWhy[name]; why != "" {
			names[i] += " (" + strings.ReplaceAll(why, "_", " ") + ")"
		}
	}
	return strings.Join(names, ", ")
}

func warnOfOmitted(c *cli, b api.Backup) {
	if len(b.Omitted) > 0 {
		c.Warn("the backup lacks the images that it had to omit: " + omittedText(b))
	}
}

// lostRows lists the byte ranges that `backup restore --salvage` could not read from a damaged backup, and has left as
// zeroes. b.Lost may list only some of the ranges, so a last line gives the size of the rest.
func lostRows(t *term.Table, b api.Backup) {
	t.Row("IMAGE", "OFFSET", "LOST BYTES")
	rest := b.LostBytes
	for _, lost := range b.Lost {
		t.Row(lost.Image, lost.Offset, lost.Length)
		rest -= lost.Length
	}
	if rest > 0 {
		t.Line(fmt.Sprintf("and %d more bytes: the log of the directory's node has all ranges", rest))
	}
}
