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

// status describes the directory, and asks for the size of its journal.
func (d *directory) status(ctx context.Context) (api.Status, error) {
	l, err := d.current()
	if err != nil || l.writer.LogOutage() != nil {
		return d.standing(), nil // it says why
	}
	ctx, cancel := d.briefly(ctx)
	defer cancel()
	if _, err = l.Journal.State(ctx); err != nil && !d.replicated() {
		return api.Status{}, err
	}
	s := d.standing()
	if errors.Is(err, bus.ErrNoQuorum) { // nobody has written since
		s.State, s.Error = string(fault.NoQuorum), bus.ErrNoQuorum.Error()
	}
	return s, nil
}

// standing describes the directory from what is known here.
func (d *directory) standing() api.Status {
	s := d.dir.Status(events.Master)
	s.Primary = d.dir.Service.Node.Site.Name
	s.Owner = s.Primary
	d.mu.Lock()
	l, full := d.life, d.full
	s.State = string(d.state)
	if d.err != nil {
		s.Error, s.FullDisk = d.err.Error(), diskspace.FullDisk(d.err)
	}
	d.mu.Unlock()
	if !State(s.State).serves() {
		return s
	}
	s.Split = d.elsewhere.split()
	l.describe(&s, &d.health)
	if frozen := l.Journal.Frozen(); full == nil && !errors.Is(frozen, bus.ErrNoQuorum) {
		full = cmp.Or(frozen, d.deps.Bus.Room(diskspace.Data)) // nobody has written yet
	}
	if full != nil {
		s.State, s.Error = "full", whyFull(full, s.Clients)
		s.FullDisk = diskspace.FullDisk(full)
	}
	if why := l.writer.wanting(); why != nil {
		s.State, s.Error = string(fault.NoQuorum), why.Error()
	}
	return s
}

// describe adds what only a directory that takes requests knows.
func (l *life) describe(s *api.Status, h *health) {
	l.Describe(s)
	s.Tag, s.Jobs = l.claim.Load().Tag, l.jobs.served().Open()
	clients := l.consumers()
	s.Clients = l.res.describeClients(clients, s.Position)
	s.Replication = l.replication(clients, s.Position)
	s.Synchronous, s.Attendance = l.synchrony.describe(), l.reception.attendance()
	if err := cmp.Or(h.ailment(), l.local.wrong(), duplicated(clients)); err != nil && s.Error == "" {
		s.Error = err.Error()
	}
}

// describeClients describes the consumers of a journal that reaches to head.
func (d *dirResources) describeClients(known []events.PositionCommitted, head events.Mark) []api.Client {
	clients := []api.Client{}
	for _, f := range known {
		clients = append(clients, api.Client{
			ID: f.Client, Role: f.Role, State: f.State, Position: f.Mark.Position,
			Entries: head.Entries - min(f.Mark.Entries, head.Entries),
			Bytes:   head.Bytes - min(f.Mark.Bytes, head.Bytes), Seen: f.At,
			FullDisk: d.elsewhere.fullDiskAt(f.Site),
		})
	}
	return clients
}

// journal is what the directory's journal is asked about.
func (l *life) journal() *host.Journal {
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
			state, cause := l.state.condition()
			return host.Condition{
				State: string(state), Cause: cause, Head: l.Tail.Marks().Logged,
				Clients: l.consumers(),
			}
		},
	}
}

// describingSettings returns handlers that say of the journal how it is kept now: what they describe
// it by is as the node was started.
func (l *life) describingSettings(handlers []rpc.Handler) []rpc.Handler {
	s, id := l.res, l.Dir.ID
	handlers = rpc.Amended(handlers, api.HostSubject(id, api.JournalInfo), func(j *api.Journal) {
		k, _ := s.keeping(id)
		_, limit := l.Journal.Size()
		j.BytesLimit, j.FrontLog = limit, l.front.describe()
		j.FlushBytes, j.FlushEntries, j.FlushSeconds = uint64(k.group.FlushBytes), uint64(k.group.FlushEntries), k.group.FlushAge.Seconds()
		j.Writethrough = k.group.WritethroughUntilFlush
		j.LagBytes, j.LagSeconds = uint64(k.lag.Bytes), k.lag.Age.Seconds()
		if k.set.At == 0 {
			return
		}
		has := l.limit.state.Load()
		j.Settling, j.LimitRefused = has.bytes != k.bytesMax, has.refused
		// A site that is no peer any more is not waited for, nor is another one of its name.
		k.set.NeverDisconnect = maps.Clone(k.set.NeverDisconnect)
		maps.DeleteFunc(k.set.NeverDisconnect, func(site, _ string) bool { return !s.clients.Peers.Has(l.Dir.Name.Pool, site) })
		set := api.JournalSettingsOf(k.set)
		j.Set = &set
	})
	return rpc.Amended(handlers, api.HostSubject(id, api.JournalStatus), func(j *api.JournalState) {
		k, _ := s.keeping(id)
		clients := s.clients.Others(id)
		for i := range j.Clients {
			j.Clients[i].NeverDisconnect = slices.ContainsFunc(clients, func(f events.PositionCommitted) bool {
				return f.Client == j.Clients[i].ID && k.waitsFor(f.Site)
			})
		}
	})
}

// whyFull says for a person what writers wait for, and who can help: a disk is never the fault
// of a client.
func whyFull(why error, clients []api.Client) string {
	if disk := diskspace.FullDisk(why); disk != "" {
		return disk + "; writers wait"
	}
	last, behind := "", uint64(0)
	for _, c := range clients[1:] { // the first is the copy here
		if c.State == events.ClientConnected && c.Bytes > behind {
			last, behind = c.ID, c.Bytes
		}
	}
	if last == "" {
		return "the journal is full: writers wait until it is trimmed"
	}
	return fmt.Sprintf("the journal is full: writers wait until %s, which is %s behind, has caught up or is removed", last, mebibytes(behind))
}
