package dashboard

import (
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestScheduleFigures(t *testing.T) {
	hourly := events.ScheduleSettings{EverySeconds: 3600}
	got := scheduleFigures([]api.Schedule{
		{Name: "a", ScheduleSettings: hourly, Snapshots: 1, LastTaken: events.InstantOf(noon().Add(-30 * time.Second))},
		{Name: "b", ScheduleSettings: hourly, Overdue: true},
	}, noon())
	want := []Figure{{"Last snapshot of a", "30 s ago", "every 1h", ""}, {"Last snapshot of b", none, "overdue; every 1h", Warning}}
	if !slices.Equal(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestFailedScheduleIsAWarning(t *testing.T) {
	r := eventRow(events.LifecycleNoted{What: events.ScheduleFailed, With: "hourly", Detail: "no room", At: events.InstantOf(noon())}, noon())
	if r.Level != Warning || r.Detail != "hourly, no room" {
		t.Errorf("%+v", r)
	}
}

func TestBackupFigures(t *testing.T) {
	got := backupFigures([]api.LastBackup{
		{Repo: "a", ID: "x", AgeSeconds: 30}, {Repo: "b", Schedule: "daily", Overdue: true},
	})
	want := []Figure{{"Last backup to a", "30 s ago", "by command", ""}, {"Last backup to b", none, "overdue; schedule daily", Warning}}
	if !slices.Equal(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
}
