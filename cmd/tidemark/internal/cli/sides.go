package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// The titles of the tables that compare two sides.
const (
	splitTitle    = "SPLIT BRAIN"
	namesakeTitle = "SAME NAME"
)

const (
	// sideRowsMax is how many rows leave room for the choices on a screen of 24 lines.
	sideRowsMax = 6
	// sharedRowMin is the fewest directories that share a row.
	sharedRowMin = 3
	// A side stands out if outlierFactor times as much differs as in the median, and more than outlierBytesMin.
	outlierFactor   = 10
	outlierBytesMin = 256 << 10
)

// sideRows prints a table of directories that have different histories at this site and at another, to help the user
// choose which site's history to keep. For each site, a row shows what uses the directory, its last write, and how much
// differs. If a row for each directory would not fit on a screen, similar directories share a row.
func sideRows(t *term.Table, title string, splits overview.Splits) {
	first := splits[0].Split
	keepForAll := splits.Keep()
	t.Row(title,
		"USED AT "+first.Ours.Site, "LAST WRITE UTC", "DIFFERS",
		"USED AT "+first.Theirs.Site, "LAST WRITE UTC", "DIFFERS", "KEEP")
	rows := sharedRows(splits)
	for _, row := range rows {
		cells := []any{overview.Some(row.Directories(), 1)}
		for _, sides := range sidesOf(row) {
			cells = append(cells, sideCells(sides)...)
		}
		t.Row(append(cells, cmp.Or(keepForAll, row[0].Split.Keep, "?"))...)
	}

	shared := slices.DeleteFunc(rows, func(row overview.Splits) bool { return len(row) == 1 })
	if len(shared) > 0 {
		t.Message("a row for several directories has their latest write and their sum; the mirror status of one has its own")
	}
	for _, row := range shared {
		// A single shared row of unused directories needs no list: it has all those that no other row names.
		if len(shared) > 1 || isUsed(row) {
			t.Message("one row: " + strings.Join(memberTexts(row), ", "))
		}
	}
}

// sharedRows divides directories whose histories differ between two sites into the rows of a table, and returns the
// directories of each row. Each directory has its own row, unless the table is too long. Similar directories then share
// a row: first the directories that are in use at neither site and, if the table is still too long, those in use.
func sharedRows(splits overview.Splits) []overview.Splits {
	rows := slices.Collect(slices.Chunk(splits, 1))
	for _, used := range []bool{false, true} {
		if len(rows) <= sideRowsMax {
			break
		}
		for _, alike := range alikeSplits(splits) {
			if len(alike) >= sharedRowMin && isUsed(alike) == used {
				names := alike.Directories()
				rows = slices.DeleteFunc(rows, func(row overview.Splits) bool { return slices.Contains(names, row[0].Directory) })
				rows = append(rows, alike)
			}
		}
	}
	return rows
}

// alikeSplits groups directories whose histories differ between two sites, so that each group can share a row of a
// table. The directories of a group agree in all that matters for choosing which history to keep, such as which site
// uses them and which site wrote last. A directory in which far more data differs than in the rest of its group is
// omitted, so that it keeps a row of its own.
func alikeSplits(splits overview.Splits) (groups []overview.Splits) {
	type traits struct{ inUse, usersKnown, unmeasured, changed, written, wroteLast bool }
	type kind struct {
		ours, theirs traits
		keep         string
	}
	traitsOf := func(s, other api.SplitSide) traits {
		return traits{
			inUse:      s.InUse(),
			usersKnown: s.UsersKnown,
			unmeasured: s.Unmeasured,
			changed:    s.Entries > 0,
			written:    s.Writes.Until != 0,
			wroteLast:  s.Writes.Until > other.Writes.Until,
		}
	}

	index := map[kind]int{} // into groups
	for _, m := range splits {
		s := m.Split
		k := kind{ours: traitsOf(s.Ours, s.Theirs), theirs: traitsOf(s.Theirs, s.Ours), keep: s.Keep}
		if _, known := index[k]; !known {
			index[k] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[k]] = append(groups[index[k]], m)
	}
	return lists.Map(groups, withoutOutliers)
}

// withoutOutliers takes a group of directories whose histories differ between two sites. It returns the group without
// the directories in which one of the sites has changed far more bytes than the group's median for that site.
func withoutOutliers(alike overview.Splits) overview.Splits {
	limit := func(sides []api.SplitSide) uint64 {
		sizes := lists.Map(sides, func(s api.SplitSide) uint64 { return s.Bytes })
		slices.Sort(sizes)
		median := sizes[len(sizes)/2]
		return max(outlierFactor*median, outlierBytesMin)
	}
	sides := sidesOf(alike)
	oursMax := limit(sides[0])
	theirsMax := limit(sides[1])
	standsOut := func(m overview.Mirror) bool { return m.Split.Ours.Bytes > oursMax || m.Split.Theirs.Bytes > theirsMax }
	return slices.DeleteFunc(alike, standsOut)
}

// sidesOf takes directories whose histories differ between two sites. It returns two lists with an element for each
// directory: first what this site has done since the histories diverged, and then what the other site has done.
func sidesOf(row overview.Splits) [2][]api.SplitSide {
	return [2][]api.SplitSide{
		lists.Map(row, func(m overview.Mirror) api.SplitSide { return m.Split.Ours }),
		lists.Map(row, func(m overview.Mirror) api.SplitSide { return m.Split.Theirs }),
	}
}

func isUsed(row overview.Splits) bool {
	return row[0].Split.Ours.InUse() || row[0].Split.Theirs.InUse()
}

func haveSameUsers(sides []api.SplitSide) bool {
	return len(slices.Compact(lists.Map(sides, overview.UsersText))) == 1
}

// sideCells returns the three cells that describe one site in a row of the table that compares two sites' histories.
// sides describes that site's history of each directory in the row. The cells say what uses the directories, when the
// latest write was, and how many bytes differ in all.
func sideCells(sides []api.SplitSide) []any {
	users := "see below"
	if haveSameUsers(sides) {
		users = overview.UsersText(sides[0])
	}
	if sides[0].Unmeasured {
		return []any{users, "unknown", "unknown"}
	}
	var bytes uint64
	for _, side := range sides {
		bytes += side.Bytes
	}
	written := ""
	last := slices.MaxFunc(sides, func(a, b api.SplitSide) int { return cmp.Compare(a.Writes.Until, b.Writes.Until) })
	if last.Writes.Until != 0 {
		written = lastWrite(last.Writes, "01-02 15:04:05")
	}
	return []any{users, written, quantity.Size(bytes)}
}

// memberTexts returns the names of the directories that share a row of the table that compares two sites' histories. If
// different clients use those directories at a site, the row cannot show them, so each name is followed by its
// directory's clients.
func memberTexts(row overview.Splits) []string {
	texts := row.Directories()
	for _, sides := range sidesOf(row) {
		if haveSameUsers(sides) {
			continue
		}
		for i, side := range sides {
			texts[i] += fmt.Sprintf(" (%s at %s)", overview.UsersText(side), side.Site)
		}
	}
	return texts
}
