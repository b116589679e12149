package schedule

import (
	"testing"

	"tidemark/events"
)

func TestWidenKeepsWhatEitherKeeps(t *testing.T) {
	type settings = events.ScheduleSettings
	few, days, both := events.KeepCounts{Last: 2}, events.KeepCounts{Last: 1, Daily: 7}, events.KeepCounts{Last: 2, Daily: 7}
	far := events.BackupSettings{Repo: "far", KeepCounts: days, VerifySeconds: 60}
	for _, c := range [][3]settings{
		{{EverySeconds: 5, KeepCounts: few}, {Cron: "@daily", KeepCounts: days}, {EverySeconds: 5, KeepCounts: both}},
		{{KeepCounts: few}, {}, {}},
		{{}, {KeepCounts: few, Freeze: true, Backup: far}, {Freeze: true, Backup: far}},
		{{Backup: far}, {}, {Backup: far}},
		{{Backup: events.BackupSettings{Repo: "near", KeepCounts: few}}, {Backup: far}, {Backup: events.BackupSettings{Repo: "near", KeepCounts: both, VerifySeconds: 60}}},
	} {
		// Each round widens again, and must find nothing to log.
		if got := Widen(c[0], c[1]); got != c[2] || Widen(c[0], got) != got {
			t.Errorf("Widen(%+v, %+v) = %+v", c[0], c[1], got)
		}
	}
}
