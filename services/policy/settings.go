package policy

import (
	"time"

	"tidemark/events"
	"tidemark/internal/api"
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
	if r.Delay != nil {
		s.Delay = *r.Delay
	}
	if r.TargetRPO != nil {
		s.TargetRPO = *r.TargetRPO
	}
	if r.Limit != nil {
		s.SyncRate = *r.Limit
	}
	if r.Paused != nil {
		s.Paused = *r.Paused
	}
	if r.AutoResync != nil {
		s.AutoResync = *r.AutoResync
	}
	if r.KeepRemoved != nil {
		s.KeepRemoved = *r.KeepRemoved
	}
	return s
}

// JournalSettings is how the journal of a directory is kept, as it was said last.
type JournalSettings events.JournalConfigured

func journalSettingsOf(f *events.JournalConfigured) JournalSettings { return JournalSettings(*f) }
