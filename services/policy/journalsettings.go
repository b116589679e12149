package policy

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// journalSet changes the journal settings of a directory. A replica retains them for when it becomes primary.
func (c *Commands) journalSet(ctx context.Context, r api.JournalSetRequest) (api.JournalSettings, error) {
	name, err := checkName(r.DirectoryName)
	if err != nil {
		return api.JournalSettings{}, err
	}
	if err := r.Check(); err != nil {
		return api.JournalSettings{}, err
	}
	var reply api.JournalSettings
	_, err = c.stateLog.Change(ctx, "configure the journal of "+name.String(), events.StreamDirectories, func(state *State) (events.Fact, error) {
		d, err := state.FindActive(name)
		if err != nil {
			return nil, err
		}
		f := events.JournalConfigured(d.Journal)
		f.Directory, f.Pool = d.ID, name.Pool
		if f.JournalSettings, err = state.Pools[name.Pool].journalWith(f.JournalSettings, r); err != nil {
			return nil, err
		}
		if f.Synchronous, err = state.Pools[name.Pool].synchronousWith(d, r); err != nil {
			return nil, err
		}
		changes := !reflect.DeepEqual(f.JournalSettings, d.Journal.JournalSettings)
		if changes {
			f.At = Now()
		}
		reply = api.JournalSettingsOf(f)
		reply.Role = d.Intent.Role
		if !changes {
			return nil, nil
		}
		return &f, nil
	})
	return reply, err
}

// JournalWith returns the settings of a journal in the pool with the requested changes.
func (p *Pool) journalWith(s events.JournalSettings, r api.JournalSetRequest) (events.JournalSettings, error) {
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

// peerNamed returns the peer with the given site name.
func (p *Pool) peerNamed(pool, site string) (events.PeerAdded, error) {
	var names []string
	for _, uuid := range slices.Sorted(maps.Keys(p.Peers)) {
		peer := p.Peers[uuid]
		if peer.Site == site {
			return peer, nil
		}
		names = append(names, peer.Site)
	}
	if names == nil {
		return events.PeerAdded{}, fault.New(fault.NotFound, "the pool %q has no peer %q, nor any other", pool, site)
	}
	slices.Sort(names)
	return events.PeerAdded{}, fault.New(fault.NotFound, "the pool %q has no peer %q: it has %s", pool, site, strings.Join(names, ", "))
}
