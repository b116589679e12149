package backups

import (
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/store"
	"tidemark/internal/store/backup"
	"tidemark/internal/store/lineage"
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
		got, err := expired(ofSeries(all, "ours", lineage.History{}), events.ScheduleSettings{Cron: "@daily", Backup: events.BackupSettings{KeepCounts: keep}})
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%+v: %q, %v", keep, got, err)
		}
	}
}

func TestRetentionSparesWhatOnlyOldBackupsHave(t *testing.T) {
	var all []backup.Listed
	add := func(id string, at events.Position, omitted []string, images ...string) {
		b := backup.Backup{ID: id, Position: at, Omitted: omitted, Scheduled: backup.Scheduled{Series: "s", Number: uint64(len(all))}}
		for _, name := range images {
			b.Images = append(b.Images, backup.Image{Names: []string{name}})
		}
		all = append(all, backup.Listed{Backup: b, State: backup.Complete})
	}
	add("of a forgotten tag", events.At(1, 5), nil, "a", "b")
	add("the last with b", events.At(3, 7), nil, "a", "b")
	add("with lost writes", events.At(3, 8), nil, "a", "b")
	add("of another primary", events.At(4, 1), nil, "a", "b")
	add("without b", events.At(5, 1), []string{"b"}, "a")
	add("newest", events.At(5, 2), []string{"b"}, "a")
	add("of another primary, later", events.At(6, 1), nil, "a", "b")
	history := lineage.History{Tags: []events.TagClaimed{
		{Tag: 3, Predecessor: events.Mark{Position: events.At(2, 9)}}, {Tag: 5, Predecessor: events.Mark{Position: events.At(3, 7)}},
	}}
	got, err := expired(ofSeries(all, "s", history), events.ScheduleSettings{Cron: "@daily", Backup: events.BackupSettings{KeepCounts: events.KeepCounts{Last: 1}}})
	if err != nil || !slices.Equal(got, []string{"of a forgotten tag", "without b"}) {
		t.Errorf("%q, %v", got, err)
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
