package schedule

import (
	"cmp"
	"fmt"

	"tidemark/events"
)

// Widen returns the settings s, extended so that they protect data at least as well as the settings other. The result
// has the higher of each retention count. It freezes guests, makes backups, verifies them and backs up continuously if
// either schedule does. The due times stay those of s. So do the backup repository and the intervals of verification
// and continuous backup, where s sets them.
func Widen(s, other events.ScheduleSettings) events.ScheduleSettings {
	s.KeepCounts = widenCounts(s.KeepCounts, other.KeepCounts)
	s.Freeze = s.Freeze || other.Freeze
	if s.Backup.Repo == "" {
		s.Backup = other.Backup
	} else if other.Backup.Repo != "" {
		s.Backup.KeepCounts = widenCounts(s.Backup.KeepCounts, other.Backup.KeepCounts)
		s.Backup.VerifySeconds = cmp.Or(s.Backup.VerifySeconds, other.Backup.VerifySeconds)
		s.Backup.ContinuousSeconds = cmp.Or(s.Backup.ContinuousSeconds, other.Backup.ContinuousSeconds)
		s.Backup.ContinuousKeepSeconds = max(s.Backup.ContinuousKeepSeconds, other.Backup.ContinuousKeepSeconds)
	}
	return s
}

// widenCounts returns the higher of each count. Counts that are all zero keep everything, and so are the widest.
func widenCounts(a, b events.KeepCounts) events.KeepCounts {
	var keepAll events.KeepCounts
	if a == keepAll || b == keepAll {
		return keepAll
	}
	return events.KeepCounts{
		Last:    max(a.Last, b.Last),
		Hourly:  max(a.Hourly, b.Hourly),
		Daily:   max(a.Daily, b.Daily),
		Weekly:  max(a.Weekly, b.Weekly),
		Monthly: max(a.Monthly, b.Monthly),
	}
}

// Flags returns the command-line flags and their values with which `schedule create` would make a schedule with these
// settings. It omits the settings that are zero or empty.
func Flags(s events.ScheduleSettings) (words []string) {
	add := func(flag string, value any) {
		text := fmt.Sprint(value)
		isZero := value == uint32(0) || value == uint64(0)
		if text != "" && !isZero {
			words = append(words, flag, text)
		}
	}
	counts := func(prefix string, k events.KeepCounts) {
		add(prefix+"last", k.Last)
		add(prefix+"hourly", k.Hourly)
		add(prefix+"daily", k.Daily)
		add(prefix+"weekly", k.Weekly)
		add(prefix+"monthly", k.Monthly)
	}
	add("--every", intervalText(s.EverySeconds))
	add("--cron", s.Cron)
	add("--time-zone", s.TimeZone)
	counts("--keep-", s.KeepCounts)
	if s.Freeze {
		words = append(words, "--freeze")
	}
	add("--backup", s.Backup.Repo)
	counts("--backup-keep-", s.Backup.KeepCounts)
	add("--backup-bandwidth", s.Backup.Bandwidth)
	add("--verify-every", intervalText(s.Backup.VerifySeconds))
	add("--continuous", intervalText(s.Backup.ContinuousSeconds))
	add("--continuous-keep", intervalText(s.Backup.ContinuousKeepSeconds))
	return words
}
