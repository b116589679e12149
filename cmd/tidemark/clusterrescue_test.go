package main

import (
	"strings"
	"testing"

	"tidemark/internal/daemon/streamrepair"
)

// A node whose streams are gone does not know the other nodes.
func TestRescuePlanWithoutKnownNodes(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	rows := NewTable(&out, 0)
	rescueRows(rows, &streamrepair.Rescue{Site: "east", Node: "n1"})
	if err := rows.w.Flush(); err != nil || !strings.Contains(out.String(), "Removed for good: all other nodes") {
		t.Errorf("%v\n%s", err, &out)
	}
}
