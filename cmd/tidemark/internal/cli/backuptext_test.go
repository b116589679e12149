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

func TestNameThatIsBothHeldAndOmitted(t *testing.T) {
	b := api.Backup{ID: "b", Images: []api.BackupImage{{Names: []string{"disk0"}}}, Omitted: []string{"disk0", "new"}}
	for image, want := range map[string]bool{"disk0": true, "new": false, "old": false} {
		if err := checkHasImage([]api.Backup{b}, api.BackupRestoreRequest{ID: b.ID, Image: image}); (err == nil) != want {
			t.Errorf("%s: %v", image, err)
		}
	}
	if got := omittedText(b); got != "another image that was later called disk0, new" {
		t.Error(got)
	}
}
