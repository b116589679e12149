package main

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// isUnopened reports whether an error means only that no host has the directory open. The journal is still readable
// then.
func isUnopened(err error) bool {
	code := fault.CodeOf(err)
	return IsNoResponder(err) || code == fault.NotReady || code == fault.Corrupt
}

// Status returns the positions of a journal and its clients, also if the directory has no host.
func (s *Session) Status(ctx context.Context, name events.DirectoryName) (api.JournalState, error) {
	return queryOrRead(ctx, s, name, api.JournalStatus, stream.status)
}

// Tags returns the claims of a journal, oldest first, also if the directory has no host.
func (s *Session) Tags(ctx context.Context, name events.DirectoryName) ([]api.Tag, error) {
	return queryOrRead(ctx, s, name, api.JournalTags, stream.tags)
}

// queryOrRead requests information about a journal from its host. If no host can answer, it reads the stream instead.
func queryOrRead[Reply any](ctx context.Context, s *Session, name events.DirectoryName, request string,
	read func(stream, context.Context, error) (Reply, error),
) (reply Reply, err error) {
	d, err := s.client.Resolve(ctx, name)
	if err != nil {
		return reply, err
	}
	reply, err = CallHostUnlessStalled[Reply](ctx, s.client, d, request, api.Nothing{})
	if !isUnopened(err) {
		return reply, err
	}
	j, found := s.openStream(ctx, name)
	if found != nil {
		return reply, err
	}
	s.console.Infof("this is what the log still holds: %v", err)
	return read(j, ctx, err)
}

// status derives the positions of a journal and its clients from the log. why is the host's error.
func (j stream) status(ctx context.Context, why error) (s api.JournalState, err error) {
	s = api.JournalState{State: "closed", Error: why.Error(), Bytes: j.state.Bytes}
	if d, err := rpc.Call[api.Status](ctx, j.bus.Conn(), api.HostSubject(j.directory.ID, api.DirectoryStatus), api.Nothing{}); err == nil {
		s.State = d.State // it has failed
	}
	var end events.Mark
	if j.state.First <= j.state.Last {
		log, err := j.bus.ExistingLog(ctx, j.name)
		if err != nil {
			return s, err
		}
		switch first := messageFrom(ctx, log, j.state.First, 1).(type) {
		case *events.Batch:
			s.Minimum = first.Position(0)
		case *events.TagClaimed:
			s.Minimum = first.Mark.Position
		}
		if last := messageFrom(ctx, log, j.state.Last, -1); last != nil {
			end = last.Ends()
		}
	}
	s.Tag, s.Entry, s.Entries = end.Position.Tag(), end.Position.Entry(), end.Entries
	s.Clients, err = j.clients(ctx, end)
	return s, err
}

// damageMax bounds the unreadable messages that are skipped at one end of a journal.
const damageMax = 100

// messageFrom returns the first readable message from a sequence on, moving by step. It returns nil if there is none.
func messageFrom(ctx context.Context, log *bus.Log, sequence uint64, step int) events.JournalMessage {
	for range damageMax {
		m, err := log.Get(ctx, sequence)
		if err == nil {
			if message, err := events.DecodeJournal(m.Data); err == nil {
				return message
			}
		}
		sequence += uint64(step)
	}
	return nil
}

// clients returns the journal's clients as POSITIONS records them.
func (j stream) clients(ctx context.Context, head events.Mark) ([]api.JournalClient, error) {
	all := []api.JournalClient{}
	reading, stop := context.WithCancel(ctx)
	defer stop()
	err := j.bus.Watch(reading, events.StreamPositions, events.ClientsSubject(j.directory.ID), stop, func(_ uint64, fact events.Fact) error {
		if f, ok := fact.(*events.PositionCommitted); ok && f.State != events.ClientRemoved {
			all = append(all, api.JournalClientOf(*f, head))
		}
		return nil
	})
	if err != nil && (reading.Err() == nil || ctx.Err() != nil) {
		return nil, err
	}
	return all, nil
}

// tags returns the claims that the log still holds, oldest first.
func (j stream) tags(ctx context.Context, _ error) ([]api.Tag, error) {
	log, err := j.bus.ExistingLog(ctx, j.name)
	if err != nil {
		return nil, err
	}
	var tags []api.Tag
	for next := max(j.state.First, 1); ; next++ {
		m, err := log.Next(ctx, next, events.ClaimsSubject(j.directory.ID))
		if errors.Is(err, bus.ErrNotFound) {
			return tags, nil
		}
		if err != nil {
			return nil, err
		}
		next = m.Sequence
		if message, err := events.DecodeJournal(m.Data); err == nil {
			if claim, ok := message.(*events.TagClaimed); ok {
				tags = append(tags, api.TagOf(*claim))
			}
		}
	}
}
