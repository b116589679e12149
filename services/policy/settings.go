package policy

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Settings are the replication settings of a directory; see [events.DirectoryConfigured].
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

// With returns the settings with the requested changes.
func (s Settings) with(r api.MirrorSettings) Settings {
	override(&s.Delay, r.Delay)
	override(&s.TargetRPO, r.TargetRPO)
	override(&s.SyncRate, r.Limit)
	override(&s.Paused, r.Paused)
	override(&s.AutoResync, r.AutoResync)
	override(&s.KeepRemoved, r.KeepRemoved)
	return s
}

// JournalSettings are the latest journal settings of a directory.
type JournalSettings events.JournalConfigured

// With returns the placement with the requested changes.
func (p Placement) with(r api.PlacementSettings) Placement {
	override(&p.Throttle, r.Throttle)
	override(&p.By, r.By)
	return p
}

// override changes a setting if the request has a value for it.
func override[T any](setting, requested *T) {
	if requested != nil {
		*setting = *requested
	}
}
