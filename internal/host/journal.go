package host

import (
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// trimRetriesMax bounds the retries when a log is trimmed between reading its state and reading its first message.
const trimRetriesMax = 5

// Journal serves queries about a copy's journal.
type Journal struct {
	// Info has the settings and limits, which are not in the store.
	Info api.Journal
	Log  *bus.Log
	// Condition returns the journal's current state.
	Condition func() Condition
}

// JournalCondition is the changing part of a journal's description.
type Condition struct {
	State   string                     // of the directory
	Cause   error                      // of the state, if there is one
	Head    events.Mark                // how far the journal reaches
	Clients []events.PositionCommitted // that consume it
}

// handlers returns the handlers of JournalInfo, JournalStatus and JournalTags.
func (j *Journal) handlers(c Catalog) []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.HostSubject(c.ID, api.JournalInfo), func(context.Context, api.Nothing) (api.Journal, error) {
			info := j.Info
			info.Directory, info.Name, info.History = c.ID, c.Name.String(), c.Replica.Identity().History
			info.Stream = j.Log.Name()
			return info, nil
		}),
		rpc.On(api.HostSubject(c.ID, api.JournalStatus), func(ctx context.Context, _ api.Nothing) (api.JournalState, error) {
			return j.status(ctx)
		}),
		on(c, api.JournalTags, func(api.Nothing) ([]api.Tag, error) { return describeTags(c.Replica.Tags()), nil }),
	}
}

func (j *Journal) status(ctx context.Context) (api.JournalState, error) {
	log, err := j.Log.State(ctx)
	if err != nil {
		return api.JournalState{}, err
	}
	now := j.Condition()
	head := now.Head
	held, _ := j.Log.Size()
	s := api.JournalState{
		State: now.State, Tag: head.Position.Tag(), Entry: head.Position.Entry(), Entries: head.Entries, Bytes: held,
		Clients: []api.JournalClient{},
	}
	if now.Cause != nil {
		s.Error = now.Cause.Error()
	}
	for _, f := range now.Clients {
		s.Clients = append(s.Clients, api.JournalClientOf(f, head))
	}
	s.Minimum, err = j.minimum(ctx, log)
	return s, err
}

// minimum returns the first position in the log, or zero if the log is empty. The log may have been trimmed since state
// was read.
func (j *Journal) minimum(ctx context.Context, state bus.State) (events.Position, error) {
	for try := 0; ; try++ {
		if state.First > state.Last {
			return 0, nil
		}
		m, err := j.Log.Get(ctx, state.First)
		switch {
		case err == nil:
			return firstPosition(m)
		case !errors.Is(err, bus.ErrNotFound):
			return 0, err
		case try == trimRetriesMax:
			return 0, fault.New(fault.NotReady, "the journal is being trimmed all the time; ask again: %w", err)
		}
		if state, err = j.Log.State(ctx); err != nil {
			return 0, err
		}
	}
}

// firstPosition returns where a message of a journal begins.
func firstPosition(m bus.Message) (events.Position, error) {
	message, err := events.DecodeJournal(m.Data)
	if err != nil {
		return 0, err
	}
	if batch, ok := message.(*events.Batch); ok {
		return batch.Position(0), nil
	}
	return message.Ends().Position, nil
}

func describeTags(tags []events.TagClaimed) []api.Tag {
	all := make([]api.Tag, len(tags))
	for i, t := range tags {
		all[i] = api.TagOf(t)
	}
	return all
}
