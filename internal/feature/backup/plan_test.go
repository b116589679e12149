package backup

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/store"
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
	listed := func(id, series string, number uint64, year int, state repo.State) repo.Listed {
		due := events.InstantOf(time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC))
		return repo.Listed{State: state, ID: id, Time: due, Scheduled: repo.Scheduled{Series: series, Number: number, Due: due}}
	}
	all := []repo.Listed{ // as a repository lists them: by their times
		listed("newest", "ours", 3, 1971, repo.Complete), listed("by command", "", 0, 2020, repo.Complete),
		listed("of another site", "theirs", 1, 2021, repo.Complete), listed("first", "ours", 1, 2026, repo.Complete),
		listed("running", "ours", 4, 2027, repo.Unfinished), listed("future", "ours", 2, 2126, repo.Complete),
	}
	for keep, want := range map[events.KeepCounts][]string{{}: nil, {Last: 1}: {"first", "future"}, {Monthly: 2}: {"first"}} {
		got, err := expired(ofSeries(all, "ours", lineage.History{}), events.ScheduleSettings{Cron: "@daily", Backup: events.BackupSettings{KeepCounts: keep}}, nil, none)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%+v: %q, %v", keep, got, err)
		}
	}
}

func TestRetentionSparesWhatOnlyOldBackupsHave(t *testing.T) {
	var all []repo.Listed
	add := func(id string, at events.Position, omitted []string, images ...string) {
		b := repo.Backup{ID: id, Position: at, Omitted: omitted, Scheduled: repo.Scheduled{Series: "s", Number: uint64(len(all))}}
		for _, name := range images {
			b.Images = append(b.Images, repo.Image{Names: []string{name}})
		}
		all = append(all, repo.Listed{Backup: b, State: repo.Complete})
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
	got, err := expired(ofSeries(all, "s", history), events.ScheduleSettings{Cron: "@daily", Backup: events.BackupSettings{KeepCounts: events.KeepCounts{Last: 1}}},
		[]repo.Image{{UUID: "1", Names: []string{"a"}}, {UUID: "2", Names: []string{"b"}}}, none)
	if err != nil || !slices.Equal(got, []string{"of a forgotten tag", "without b"}) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestIsBase(t *testing.T) {
	id := repo.NewID("vms/db", time.Now())
	for name, want := range map[string]bool{"backup-off-site-" + id: true, "backup-monday": false, "backup-a-" + id + "-kept": false, "my-" + id: false} {
		if IsBase(store.SnapshotInfo{Name: name, Group: true}) != want || IsBase(store.SnapshotInfo{Name: name}) {
			t.Error(name)
		}
	}
}

func none(string) bool { return false }

func TestRetentionFollowsImagesAndNotNames(t *testing.T) {
	image := func(uuid, name string) []repo.Image { return []repo.Image{{UUID: uuid, Names: []string{name}}} }
	series := []repo.Backup{{ID: "first", Images: image("1", "a")}, {ID: "second", Images: image("1", "b")}, {ID: "third", Images: image("2", "b")}}
	keepOne := events.ScheduleSettings{Cron: "@daily", Backup: events.BackupSettings{KeepCounts: events.KeepCounts{Last: 1}}}
	for what, c := range map[string]struct {
		present                []repo.Image
		damaged, expired, last string
	}{
		"omitted, and renamed":      {image("1", "c"), "", "[first]", "map[]"},
		"its name is another's":     {image("3", "a"), "", "[first second]", "map[second:[vms/db/b]]"},
		"the newest one is damaged": {nil, "third", "[first]", "map[]"},
	} {
		ids, err := expired(series, keepOne, c.present, func(id string) bool { return id == c.damaged })
		last := lastBackupOf(events.DirectoryName{Pool: "vms", Path: "/db"}, series, ids)
		if err != nil || fmt.Sprint(ids) != c.expired || fmt.Sprint(last) != c.last {
			t.Errorf("%s: %v, %v, %v", what, ids, last, err)
		}
	}
}

func TestATagThatWasClaimedTwice(t *testing.T) {
	tags := []events.TagClaimed{{Tag: 2, Mark: events.Mark{Chain: 7, Time: 100}}}
	for _, c := range []struct {
		tag   events.Tag
		claim events.Chain
		time  events.Instant
		other bool
	}{{2, 7, 50, false}, {2, 8, 150, true}, {2, 0, 50, true}, {2, 0, 150, false}, {1, 8, 50, false}} {
		if ofOtherClaim(repo.Backup{Position: events.At(c.tag, 9), Time: c.time, Scheduled: repo.Scheduled{Claim: c.claim}}, tags) != c.other {
			t.Errorf("%+v", c)
		}
	}
}

func TestReplicaAwaitsTheSnapshotOfItsTime(t *testing.T) {
	const day = 24 * time.Hour
	due := time.Unix(0, 0).Add(1000 * day)
	for what, c := range map[string]struct {
		period, doneBefore, after time.Duration
		want                      bool
	}{
		"it is on its way":      {day, day, time.Minute, true},
		"it has arrived":        {day, 0, time.Minute, false},
		"it does not come":      {day, day, time.Hour, false},
		"half a period is over": {time.Minute, time.Minute, 30 * time.Second, false},
	} {
		primary := store.Schedule{Settings: events.ScheduleSettings{EverySeconds: uint32(c.period.Seconds())}, Done: events.InstantOf(due.Add(-c.doneBefore))}
		if awaitsSnapshot([]store.Schedule{primary}, due, due.Add(c.period), due.Add(c.after)) != c.want {
			t.Error(what)
		}
	}
}

func TestBackupOfAnUnfinishedImportDisplacesNone(t *testing.T) {
	var series []repo.Backup
	for day, name := range []string{"old", "disk", "disk.importing"} {
		due := events.InstantOf(time.Date(2026, 5, 1+day, 0, 0, 0, 0, time.UTC))
		series = append(series, repo.Backup{ID: name, Scheduled: repo.Scheduled{Due: due}, Images: []repo.Image{{Names: []string{name}}}})
	}
	keepOne := events.ScheduleSettings{Cron: "@daily", Backup: events.BackupSettings{KeepCounts: events.KeepCounts{Last: 1}}}
	if ids, err := expired(series, keepOne, nil, func(string) bool { return false }); !slices.Equal(ids, []string{"old"}) {
		t.Errorf("%q, %v", ids, err)
	}
}
