package host

import (
	"cmp"
	"context"
	"errors"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// Reports stores the position reports of followers at other sites in POSITIONS. Followers cannot publish there
// themselves. A follower can therefore report only for clients of its own site, and this site is the log's only writer.
type Reports struct {
	Bus       *bus.Bus
	Site      string // this site's UUID
	Directory events.DirectoryID
	Clients   *Clients // this site's record of its clients
	// Started is called when a follower reports different [events.HistoryStarts]. It may be nil.
	Started func()
}

// Handlers returns the handlers of PositionReport and PositionLast.
func (r Reports) Handlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.HostSubject(r.Directory, api.PositionReport), r.report),
		rpc.On(api.HostSubject(r.Directory, api.PositionLast), r.last),
	}
}

func (r Reports) report(ctx context.Context, request api.PositionReportRequest) (api.PositionReportReply, error) {
	var reply api.PositionReportReply
	f := request.Position
	f.Directory, f.Registered, f.Role, f.Reads = r.Directory, false, events.Slave, rpc.Reads(ctx)
	f.Copying, f.LagAllowed = false, rpc.LagAllowed(ctx)
	known, err := r.lastRecord(ctx, f.Client)
	switch {
	case err != nil:
		return reply, err
	case f.Site == r.Site || f.Site != known.site:
		return reply, fault.New(fault.Denied, "client %s is not of the site that reports for it", f.Client)
	}
	switch f.State {
	case events.ClientConnected, events.ClientDisconnected, events.ClientRemoved:
	default:
		return reply, fault.New(fault.Usage, "client %s: state %.20q", f.Client, string(f.State))
	}
	f.Starts = cmp.Or(rpc.HistoryStarts(ctx), known.starts) // a follower that has just opened has none yet
	reply.Twice, err = r.Clients.observe(ctx, r.Bus, &f)
	if err != nil || reply.Twice && f.State != events.ClientConnected {
		return reply, err // one duplicate leaves, but the other still needs the journal
	}
	if request.Over == 0 {
		sequence, err := r.Bus.Publish(ctx, events.StreamPositions, &f)
		if err == nil && f.Starts != known.starts && r.Started != nil {
			r.Clients.positions.Note(sequence, f) // the fold may not have it yet
			r.Started()
		}
		return reply, err
	}
	_, err = r.Bus.PublishOver(ctx, events.StreamPositions, request.Over, &f)
	if reply.Overtaken = errors.Is(err, bus.ErrOvertaken); reply.Overtaken {
		err = nil
	}
	return reply, err
}

func (r Reports) last(ctx context.Context, request api.PositionLastRequest) (api.PositionLastReply, error) {
	known, err := r.lastRecord(ctx, request.Client)
	return api.PositionLastReply{Sequence: known.sequence}, err
}

// clientRecord is the latest stored record of a client.
type clientRecord struct {
	site     string
	sequence uint64
	starts   events.HistoryStarts
}

// lastRecord returns a client's latest record, or [fault.NotFound].
func (r Reports) lastRecord(ctx context.Context, client string) (clientRecord, error) {
	if err := events.CheckName(client); err != nil {
		return clientRecord{}, fault.New(fault.Usage, "client: %w", err)
	}
	m, err := r.Bus.Last(ctx, events.StreamPositions, events.PositionSubject(r.Directory, client))
	if errors.Is(err, bus.ErrNotFound) {
		return clientRecord{}, fault.New(fault.NotFound, "the journal has no client %q", client)
	}
	if err != nil {
		return clientRecord{}, err
	}
	fact, err := events.Unmarshal(m.Data)
	f, ok := fact.(*events.PositionCommitted)
	if err != nil || !ok {
		return clientRecord{}, fault.New(fault.Corrupt, "what is known of client %q cannot be read", client)
	}
	return clientRecord{f.Site, m.Sequence, f.Starts}, nil
}
