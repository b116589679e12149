package policy

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Settings is how a replica follows; the fields are those of [events.DirectoryConfigured].
type Settings struct {
	Delay, TargetRPO time.Duration
	SyncRate         uint64 // bytes per second

	Paused, AutoResync bool
	KeepRemoved        time.Duration
}

func settingsOf(f *events.DirectoryConfigured) Settings {
	return Settings{
		Delay: f.Delay, TargetRPO: f.TargetRPO, SyncRate: f.SyncRate,
		Paused: f.Paused, AutoResync: f.AutoResync, KeepRemoved: f.KeepRemoved,
	}
}

// with returns the settings after a change.
func (s Settings) with(r api.MirrorSettings) Settings {
	take(&s.Delay, r.Delay)
	take(&s.TargetRPO, r.TargetRPO)
	take(&s.SyncRate, r.Limit)
	take(&s.Paused, r.Paused)
	take(&s.AutoResync, r.AutoResync)
	take(&s.KeepRemoved, r.KeepRemoved)
	return s
}

// JournalSettings is how the journal of a directory is kept, as it was said last.
type JournalSettings events.JournalConfigured

func journalSettingsOf(f *events.JournalConfigured) JournalSettings { return JournalSettings(*f) }

// with returns the placement after a change.
func (p Placement) with(r api.PlacementSettings) Placement {
	take(&p.Throttle, r.Throttle)
	take(&p.By, r.By)
	return p
}

// take changes a setting if a request names it.
func take[T any](setting, asked *T) {
	if asked != nil {
		*setting = *asked
	}
}
