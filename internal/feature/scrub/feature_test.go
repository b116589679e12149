package scrub

import (
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host/repair"
)

func TestMissedScrubNamesABrokenLink(t *testing.T) {
	t.Parallel()
	copies := repair.Copies{Conn: sitetest.Start(t, "east").Bus.Conn(), Directory: "d", Nodes: func() []string { return []string{"n2"} }}
	if _, err := memberOf(copies.Site()[0]).Send(t.Context(), Order{}); err == nil || !strings.Contains(err.Error(), "no link") {
		t.Error(err)
	}
}
