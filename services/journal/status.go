package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// status describes the directory. It also queries the log, which refreshes the journal's size.
func (d *directory) status(ctx context.Context) (api.Status, error) {
	l, err := d.current()
	if err != nil || l.writer.LogOutage() != nil {
		return d.localStatus(), nil // the status includes the reason
	}
	ctx, cancel := d.withAnnounceTimeout(ctx)
	defer cancel()
	if _, err = l.Journal.State(ctx); err != nil && !d.replicated() {
		return api.Status{}, err
	}
	s := d.localStatus()
	if errors.Is(err, bus.ErrNoQuorum) { // no write has run into the outage yet
		s.State, s.Error = string(fault.NoQuorum), bus.ErrNoQuorum.Error()
	}
	return s, nil
}

// localStatus describes the directory without querying the log.
func (d *directory) localStatus() api.Status {
	s := d.dir.Status(events.Master)
	s.Primary = d.dir.Service.Node.Site.Name
	s.Owner = s.Primary
	d.mu.Lock()
	l, full := d.opened, d.full
	s.State = string(d.state)
	if d.err != nil {
		s.Error, s.FullDisk = d.err.Error(), diskspace.FullDisk(d.err)
	}
	d.mu.Unlock()
	if !State(s.State).serves() {
		return s
	}
	s.Split = d.peerCopies.split()
	l.describe(&s, &d.health)
	if frozen := l.Journal.Frozen(); full == nil && !errors.Is(frozen, bus.ErrNoQuorum) {
		full = cmp.Or(frozen, d.deps.Bus.Room(diskspace.Data)) // no write has run into it yet
	}
	if full != nil {
		s.State, s.Error = "full", explainFull(full, s.Clients)
		s.FullDisk = diskspace.FullDisk(full)
	}
	if why := l.writer.QuorumLost(); why != nil {
		s.State, s.Error = string(fault.NoQuorum), why.Error()
	}
	return s
}

// describe adds the fields that are known only while the directory serves requests.
func (l *openDirectory) describe(s *api.Status, h *health) {
	l.Describe(s)
	s.Tag, s.Jobs = l.claim.Load().Tag, l.jobs.API().Open()
	clients := l.consumers()
	s.Clients = l.res.describeClients(clients, s.Position)
	s.Replication = l.replication(clients, s.Position)
	s.Synchronous, s.Attendance = l.syncMirror.Describe(), l.clientServer.Status()
	if err := cmp.Or(h.faultError(), l.local.problem(), duplicated(clients)); err != nil && s.Error == "" {
		s.Error = err.Error()
	}
}

// describeClients describes the consumers of a journal that ends at head.
func (d *dirResources) describeClients(known []events.PositionCommitted, head events.Mark) []api.Client {
	clients := []api.Client{}
	for _, f := range known {
		clients = append(clients, api.Client{
			ID: f.Client, Role: f.Role, State: f.State, Position: f.Mark.Position,
			Entries: head.Entries - min(f.Mark.Entries, head.Entries),
			Bytes:   head.Bytes - min(f.Mark.Bytes, head.Bytes), Seen: f.At,
			FullDisk: d.peerCopies.fullDiskAt(f.Site),
		})
	}
	return clients
}

// describeJournal returns the object that answers queries about the directory's journal.
func (l *openDirectory) describeJournal() *host.Journal {
	deps := l.res.deps
	settings, lag := deps.Settings, deps.Lag.For(deps.JournalBytesMax)
	return &host.Journal{
		Log: l.Journal,
		Info: api.Journal{
			Subject: events.JournalSubject(deps.Node.Site.Name, l.Dir.ID), Durability: deps.Durability,
			BytesLimit: uint64(max(deps.JournalBytesMax, 0)),
			FlushBytes: uint64(settings.FlushBytes), FlushSeconds: settings.FlushAge.Seconds(),
			FlushEntries: uint64(settings.FlushEntries), Writethrough: settings.WritethroughUntilFlush,
			InFlight: settings.MaxInFlight, PayloadBytes: uint64(settings.PayloadBytes),
			LagBytes: uint64(lag.Bytes), LagSeconds: lag.Age.Seconds(),
		},
		Condition: func() host.Condition {
			state, cause := l.state.stateAndError()
			return host.Condition{
				State: string(state), Cause: cause, Head: l.Tail.Marks().Logged,
				Clients: l.consumers(),
			}
		},
	}
}

// withCurrentSettings amends the replies about the journal with its current configuration. By themselves the handlers
// report the settings that the node was started with.
func (l *openDirectory) withCurrentSettings(handlers []rpc.Handler) []rpc.Handler {
	s, id := l.res, l.Dir.ID
	handlers = rpc.Amended(handlers, api.HostSubject(id, api.JournalInfo), func(j *api.Journal) {
		k, _ := s.journalConfig(id)
		_, limit := l.Journal.Size()
		j.BytesLimit, j.FrontLog = limit, l.front.describe()
		j.FlushBytes, j.FlushEntries, j.FlushSeconds = uint64(k.group.FlushBytes), uint64(k.group.FlushEntries), k.group.FlushAge.Seconds()
		j.Writethrough = k.group.WritethroughUntilFlush
		j.LagBytes, j.LagSeconds = uint64(k.lag.Bytes), k.lag.Age.Seconds()
		if k.override.At == 0 {
			return
		}
		has := l.limit.state.Load()
		j.Settling, j.LimitRefused = has.bytes != k.bytesMax, has.refused
		// The journal does not wait for a site that is no longer a peer, nor for another site of the same name.
		k.override.NeverDisconnect = maps.Clone(k.override.NeverDisconnect)
		maps.DeleteFunc(k.override.NeverDisconnect, func(site, _ string) bool { return !s.clients.Peers.Has(l.Dir.Name.Pool, site) })
		set := api.JournalSettingsOf(k.override)
		j.Set = &set
	})
	return rpc.Amended(handlers, api.HostSubject(id, api.JournalStatus), func(j *api.JournalState) {
		k, _ := s.journalConfig(id)
		clients := s.clients.Others(id)
		for i := range j.Clients {
			j.Clients[i].NeverDisconnect = slices.ContainsFunc(clients, func(f events.PositionCommitted) bool {
				return f.Client == j.Clients[i].ID && k.waitsFor(f.Site)
			})
		}
	})
}

// explainFull describes what writers wait for. It names the client that lags most, unless the cause is a full disk.
func explainFull(why error, clients []api.Client) string {
	if disk := diskspace.FullDisk(why); disk != "" {
		return disk + "; writers wait"
	}
	last, lag := "", uint64(0)
	for _, c := range clients[1:] { // the first is this copy
		if c.State == events.ClientConnected && c.Bytes > lag {
			last, lag = c.ID, c.Bytes
		}
	}
	if last == "" {
		return "the journal is full: writers wait until it is trimmed"
	}
	return fmt.Sprintf("the journal is full: writers wait until %s, which is %s behind, has caught up or is removed", last, mebibytes(lag))
}
