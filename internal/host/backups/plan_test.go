package backups

import (
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/store"
	"tidemark/internal/store/backup"
)

func TestOnlyANewerSnapshotIsBackedUp(t *testing.T) {
	last := moment{Position: events.At(5, 10), Time: 100}
	for what, c := range map[string]struct {
		snapshot moment
		want     bool
	}{
		"the same":                           {last, false},
		"later, with a clock that went back": {moment{Position: events.At(5, 11), Time: 1}, true},
		"earlier, with a clock that was off": {moment{Position: events.At(5, 9), Time: 900}, false},
		"of an earlier owner":                {moment{Position: events.At(4, 90), Time: 50}, false},
		"of a promoted site with a low tag":  {moment{Position: events.At(4, 90), Time: 200}, true},
	} {
		if got := c.snapshot.newerThan(last); got != c.want {
			t.Errorf("%s: %v", what, got)
		}
	}
}

func TestRetentionGoesByNumbersAndStaysInItsSeries(t *testing.T) {
	listed := func(id, series string, number uint64, year int, state backup.State) backup.Listed {
		due := events.InstantOf(time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC))
		return backup.Listed{State: state, Backup: backup.Backup{ID: id, Time: due, Scheduled: backup.Scheduled{Series: series, Number: number, Due: due}}}
	}
	all := []backup.Listed{ // as a repository lists them: by their times
		listed("newest", "ours", 3, 1971, backup.Complete), listed("by command", "", 0, 2020, backup.Complete),
		listed("of another site", "theirs", 1, 2021, backup.Complete), listed("first", "ours", 1, 2026, backup.Complete),
		listed("running", "ours", 4, 2027, backup.Unfinished), listed("future", "ours", 2, 2126, backup.Complete),
	}
	for keep, want := range map[events.KeepCounts][]string{{}: nil, {Last: 1}: {"first", "future"}, {Monthly: 2}: {"first"}} {
		got, err := expired(ofSeries(all, "ours"), events.ScheduleSettings{Cron: "@daily", Backup: events.BackupSettings{KeepCounts: keep}})
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%+v: %q, %v", keep, got, err)
		}
	}
}

func TestIsBase(t *testing.T) {
	id := backup.NewID("vms/db", time.Now())
	for name, want := range map[string]bool{"backup-off-site-" + id: true, "backup-monday": false, "backup-a-" + id + "-kept": false, "my-" + id: false} {
		if IsBase(store.SnapshotInfo{Name: name, Group: true}) != want || IsBase(store.SnapshotInfo{Name: name}) {
			t.Error(name)
		}
	}
}
