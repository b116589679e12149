package main

import (
	"fmt"
	"time"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// splitRows describes a split brain, below the table of directories.
func splitRows(t *Table, directory string, s *api.Split) {
	t.Gap()
	t.Row(fmt.Sprintf("%s: split brain with %s, parted %s", directory, s.Peer, overview.PartedAt(s)))
	t.Row("SITE", "PRIMARY", "STANDS AT", "ENTRIES SINCE", "BYTES SINCE", "OBJECTS CHANGED", "FIRST TAG SINCE")
	for _, side := range []api.SplitSide{s.Ours, s.Theirs} {
		t.Row(side.Site, yesNo(side.Primary), side.End, side.Entries, overview.Size(side.Bytes), side.Objects, firstTag(side))
	}
	t.Row("to resolve it, choose one:")
	for _, command := range s.Resolve {
		t.Row(command)
	}
}

func firstTag(side api.SplitSide) string {
	if len(side.Tags) == 0 {
		return ""
	}
	tag := side.Tags[0]
	return fmt.Sprintf("%d %s by %s at %s", tag.Tag, tag.Reason, tag.Site, tag.At.Time().Format(time.RFC3339))
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
