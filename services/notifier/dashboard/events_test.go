package dashboard

import (
	"testing"

	"tidemark/events"
)

func TestTroubleWithBackupsStandsOut(t *testing.T) {
	for what, want := range map[events.Lifecycle]Level{events.BackupFailed: Warning, events.BackupDamaged: Alarm} {
		if got := eventLevel(what); got != want {
			t.Errorf("%s has the level %v, want %v", what, got, want)
		}
	}
}
