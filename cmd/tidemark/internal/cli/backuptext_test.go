package cli

import (
	"testing"

	"tidemark/internal/proto/api"
)

func TestNotesOfAMomentBeforeAGap(t *testing.T) {
	if got := backupNotes(api.Backup{ID: "b", Base: "a", Gap: "a segment is missing"}); got != "moment; stops at a gap" {
		t.Error(got)
	}
}
