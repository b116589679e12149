package schedule

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Check validates the name and the settings of a schedule. The error has the code [fault.Usage].
func Check(name string, s events.ScheduleSettings) error {
	if err := CheckName(name); err != nil {
		return err
	}
	if _, err := NewCalendar(s); err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	if s.Backup != (events.BackupSettings{}) {
		if err := events.CheckName(s.Backup.Repo); err != nil {
			return fault.New(fault.Usage, "the backups need the name of a repository, as --backup REPO: %w", err)
		}
	}
	if s.Backup.VerifySeconds != 0 {
		if err := CheckInterval(time.Duration(s.Backup.VerifySeconds) * time.Second); err != nil {
			return fault.New(fault.Usage, "--verify-every: %w", err)
		}
	}
	if err := checkContinuous(s.Backup); err != nil {
		return err
	}
	// A schedule takes its next snapshot before it removes the oldest, so the retained snapshots must leave room for one.
	sum := uint64(s.Last) + uint64(s.Hourly) + uint64(s.Daily) + uint64(s.Weekly) + uint64(s.Monthly)
	if sum >= events.SnapshotsMax {
		return fault.New(fault.Usage, "the counts to keep add up to %d: the most is %d", sum, events.SnapshotsMax-1)
	}
	return nil
}

// checkContinuous validates the settings of continuous backups, which are optional.
func checkContinuous(b events.BackupSettings) error {
	if b.ContinuousSeconds == 0 {
		if b.ContinuousKeepSeconds != 0 {
			return fault.New(fault.Usage, "--continuous-keep needs --continuous")
		}
		return nil
	}
	if err := CheckInterval(time.Duration(b.ContinuousSeconds) * time.Second); err != nil {
		return fault.New(fault.Usage, "--continuous: %w", err)
	}
	if b.ContinuousKeepSeconds < b.ContinuousSeconds {
		return fault.New(fault.Usage,
			"--continuous-keep must be at least the interval of --continuous, %s", intervalText(b.ContinuousSeconds))
	}
	return nil
}

// CheckName validates the name of a schedule. The error has the code [fault.Usage].
func CheckName(name string) error {
	if len(name) > events.ScheduleNameMax {
		return fault.New(fault.Usage, "schedule %.20q…: its name is longer than %d bytes", name, events.ScheduleNameMax)
	}
	if err := events.CheckName(name); err != nil {
		return fault.New(fault.Usage, "schedule: %w", err)
	}
	return nil
}

// WhenText says when and how a schedule takes snapshots, such as "every 1h30m" or "30 2 * * * (UTC), frozen".
func WhenText(s events.ScheduleSettings) string {
	if s.Freeze {
		return timesText(s) + ", frozen"
	}
	return timesText(s)
}

func timesText(s events.ScheduleSettings) string {
	if s.Cron != "" {
		return s.Cron + " (" + cmp.Or(s.TimeZone, "UTC") + ")"
	}
	text := "every " + intervalText(s.EverySeconds)
	if s.TimeZone != "" {
		text += " (" + s.TimeZone + ")"
	}
	return text
}

// intervalText formats seconds like 1d12h. It is empty for zero.
func intervalText(left uint32) (text string) {
	for i, seconds := range []uint32{24 * 60 * 60, 60 * 60, 60, 1} {
		if left >= seconds {
			text += fmt.Sprintf("%d%c", left/seconds, "dhms"[i])
			left %= seconds
		}
	}
	return text
}

// KeepText says what a schedule keeps, such as "3 last, 7 daily".
func KeepText(k events.KeepCounts) string {
	var parts []string
	words := []string{"last", "hourly", "daily", "weekly", "monthly"}
	for i, n := range []uint32{k.Last, k.Hourly, k.Daily, k.Weekly, k.Monthly} {
		if n > 0 {
			parts = append(parts, fmt.Sprint(n, " ", words[i]))
		}
	}
	return cmp.Or(strings.Join(parts, ", "), "all")
}

// BackupText says where a schedule backs up and which backups it keeps, such as "offsite: 7 daily". It is empty for one
// that makes none.
func BackupText(b events.BackupSettings) string {
	if b.Repo == "" {
		return ""
	}
	text := b.Repo + ": " + KeepText(b.KeepCounts)
	if b.ContinuousSeconds != 0 {
		text += ", changes every " + intervalText(b.ContinuousSeconds) + " for " + intervalText(b.ContinuousKeepSeconds)
	}
	if b.VerifySeconds != 0 {
		text += ", verified " + timesText(events.ScheduleSettings{EverySeconds: b.VerifySeconds})
	}
	return text
}
