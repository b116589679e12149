package state

import (
	"cmp"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// Settings are the replication settings of a directory; see [events.DirectoryConfigured].
type Settings struct {
	Delay, TargetRPO time.Duration
	SyncRate         uint64 // bytes per second

	Paused, AutoResync bool
	KeepRemoved        time.Duration
	Retain             time.Duration       // negative once it was turned off
	Removed            bool                // see [Directory.IsKept]
	Ended              events.DirectoryEnd // see [Directory.HasEnded]
}

func settingsOf(f *events.DirectoryConfigured) Settings {
	return Settings{
		Delay: f.Delay, TargetRPO: f.TargetRPO, SyncRate: f.SyncRate,
		Paused: f.Paused, AutoResync: f.AutoResync, KeepRemoved: f.KeepRemoved, Retain: f.Retain, Removed: f.Removed,
		Ended: *cmp.Or(f.Ended, &events.DirectoryEnd{}),
	}
}

// Fact returns the fact that gives a directory the settings.
func (s Settings) Fact(d *Directory, now events.Instant) events.Fact {
	f := &events.DirectoryConfigured{
		Directory: d.ID, Pool: d.Name.Pool, Delay: s.Delay, TargetRPO: s.TargetRPO, SyncRate: s.SyncRate,
		Paused: s.Paused, AutoResync: s.AutoResync, KeepRemoved: s.KeepRemoved, Retain: s.Retain, Removed: s.Removed, At: now,
	}
	if s.Ended.Site != "" {
		f.Ended = &s.Ended
	}
	return f
}

// With returns the settings with the requested changes.
func (s Settings) With(r api.MirrorSettings) Settings {
	s.Removed = false // commands cannot find a removed replica, so a directory that is being configured is not removed
	override(&s.Delay, r.Delay)
	override(&s.TargetRPO, r.TargetRPO)
	override(&s.SyncRate, r.Limit)
	override(&s.Paused, r.Paused)
	override(&s.AutoResync, r.AutoResync)
	override(&s.KeepRemoved, r.KeepRemoved)
	if r.Retain != nil {
		s.Retain = cmp.Or(*r.Retain, -1) // a request for zero turns retention off, which is stored as a negative value
	}
	return s
}

// JournalSettings are the latest journal settings of a directory.
type JournalSettings events.JournalConfigured

// With returns the placement with the requested changes.
func (p Placement) With(r api.PlacementSettings) Placement {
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

// JournalWith returns the settings of a journal in the pool with the requested changes.
func (p *Pool) JournalWith(s events.JournalSettings, r api.JournalSetRequest) (events.JournalSettings, error) {
	override(&s.LimitBytes, r.LimitBytes)
	override(&s.LagBytes, r.LagBytes)
	override(&s.LagAge, r.LagAge)
	override(&s.FlushBytes, r.FlushBytes)
	override(&s.FlushEntries, r.FlushEntries)
	override(&s.FlushAge, r.FlushAge)
	override(&s.WritethroughUntilFlush, r.WritethroughUntilFlush)
	if r.NeverDisconnect == nil {
		return s, nil
	}
	s.NeverDisconnect = nil
	for _, site := range *r.NeverDisconnect {
		peer, err := p.peerNamed(r.Pool, site)
		if err != nil {
			return s, err
		}
		if s.NeverDisconnect == nil {
			s.NeverDisconnect = map[string]string{}
		}
		s.NeverDisconnect[peer.Peer] = peer.Site
	}
	return s, nil
}

// SynchronousWith returns the synchronous mode that d, a directory of the pool, has after the request r. An empty mode
// means that d is not synchronous. Any other mode says what flushes do while no other site can confirm them, and the
// default is to wait. Turning the mode on fails if the pool has no peer that could confirm flushes.
func (p *Pool) SynchronousWith(d *Directory, r api.JournalSetRequest) (events.WhenAway, error) {
	was := d.Journal.Synchronous
	switch {
	case r.Synchronous != nil && !*r.Synchronous:
		return "", nil
	case was != "":
		return cmp.Or(r.WhenAway, was), nil
	case r.Synchronous != nil:
		return cmp.Or(r.WhenAway, events.AwayWait), p.checkCanConfirm(d)
	case r.WhenAway != "":
		return "", fault.New(fault.Usage, "the directory %s is not synchronous: give --synchronous with --when-away", d.Name)
	}
	return "", nil
}

// checkCanConfirm returns an error if no other site could confirm the flushes of a directory of the pool.
func (p *Pool) checkCanConfirm(d *Directory) error {
	pool := d.Name.Pool
	if d.IsDrill() {
		return fault.New(fault.Usage, "the directory %s is a drill, which is never mirrored: it cannot be synchronous", d.Name)
	}
	for _, peer := range p.Peers {
		switch {
		case peer.SameSite, peer.Direction == events.ReceiveOnly: // such a peer cannot confirm
		case !p.Mirroring:
			return fault.New(fault.NotReady, "%s cannot be synchronous while mirroring of its pool is off: turn it on (%s)", d.Name, hints.Command("mirror", "enable", pool))
		default:
			return nil
		}
	}
	return fault.New(fault.NotReady, "%s cannot be synchronous, because no other site may follow the pool %q from here: add a peer first (%s)",
		d.Name, pool, hints.Command("mirror", "peer", "create-token", pool))
}
