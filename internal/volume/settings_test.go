package volume

import (
	"testing"

	"tidemark/events"
)

func TestAJoinedScheduleDoesWhatBothDo(t *testing.T) {
	type (
		settings = events.ScheduleSettings
		backup   = events.BackupSettings
		counts   = events.KeepCounts
	)
	verified := backup{Repo: "a", Daily: 7, VerifySeconds: 600}
	for name, c := range map[string]struct{ has, wanted, want settings }{
		"interval": {settings{EverySeconds: 60, Freeze: true}, settings{EverySeconds: 600}, settings{EverySeconds: 60, Freeze: true}},
		"cron":     {settings{EverySeconds: 60}, settings{Cron: "@daily"}, settings{Cron: "@daily"}},
		"keep all": {settings{}, settings{Last: 1}, settings{}},
		"counts":   {settings{Daily: 7}, settings{Last: 1}, settings{Last: 1, Daily: 7}},
		"added":    {settings{}, settings{Backup: verified}, settings{Backup: verified}},
		"omitted":  {settings{Backup: verified}, settings{}, settings{Backup: verified}},
		"fewer":    {settings{Backup: verified}, settings{Backup: backup{Repo: "a", KeepCounts: counts{Daily: 1}}}, settings{Backup: verified}},
	} {
		if got := joinSchedules(c.has, c.wanted); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}
