package policy

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
)

func (c *Commands) set(ctx context.Context, r api.ClusterSettings) (api.ClusterSetReply, error) {
	name, err := checkName(r.DirectoryName)
	if err != nil {
		return api.ClusterSetReply{}, err
	}
	if err := c.knowNodes(ctx); err != nil {
		return api.ClusterSetReply{}, err
	}
	var before Cluster
	_, err = c.ledger.change(ctx, "configure the copies of "+name.String(), events.StreamDirectories, func(state *State) (events.Fact, error) {
		d, err := state.findStaying(name)
		if err != nil {
			return nil, err
		}
		before = d.Cluster
		next := before.with(r)
		if err := state.allows(next); err != nil || next == d.Cluster.orSingle() {
			return nil, err
		}
		return next.configured(d, now()), nil
	})
	if err != nil {
		return api.ClusterSetReply{}, err
	}
	var reply api.ClusterSetReply
	c.ledger.read(func(state *State) {
		var d *Directory
		if d, err = state.find(name); err == nil {
			reply = api.ClusterSetReply{Cluster: *state.DescribeCluster(d.ID, now()), Warnings: d.Cluster.warnings(c.bus.Replicas())}
			if was := before.SoftMaster; was != "" && was != d.Cluster.SoftMaster {
				reply.Warnings = append(reply.Warnings, "node "+was+" goes on delivering what was written there, and takes writes until it hears of this: "+
					"keep its data folder until it runs and `"+hints.Command("cluster", "status", name.String())+"` shows nothing undelivered")
			}
		}
	})
	return reply, err
}

func (c *Commands) knowNodes(ctx context.Context) error {
	return c.ledger.catchUp(ctx, c.timeouts.Quorum, events.StreamInstances)
}

// clusterStatus describes a directory's copies, with the current status from each host.
func (c *Commands) status(ctx context.Context, r events.DirectoryName) (api.Cluster, error) {
	name, err := checkName(r)
	if err != nil {
		return api.Cluster{}, err
	}
	var id events.DirectoryID
	var logSilent bool
	var logs []softLog
	out, err := glance(ctx, c.ledger, func(state *State, noQuorum bool) (*api.Cluster, error) {
		d, err := state.find(name)
		if err != nil {
			return nil, err
		}
		id, logSilent, logs = d.ID, noQuorum, state.softLogs(d)
		return state.DescribeCluster(id, now()), nil
	})
	if err != nil {
		return api.Cluster{}, err
	}
	asking, cancel := context.WithTimeout(ctx, c.timeouts.ClusterStatus)
	defer cancel()
	var asked sync.WaitGroup
	for i, m := range out.Nodes {
		seat := events.SeatID{Directory: id}
		if m.Node != out.Owner {
			seat.Node = m.Node
		}
		if m.State != api.MemberGone {
			asked.Go(func() {
				status, err := rpc.Call[api.Status](asking, c.bus.Conn(), api.SeatSubject(seat, api.DirectoryStatus), api.Nothing{})
				out.Nodes[i] = heard(m, seat.Node == "", status, err, logSilent)
			})
		}
	}
	for _, l := range askSoftLogs(asking, c.bus.Conn(), logs, c.timeouts.ClusterStatus) {
		if l.heard && (l.Node == out.SoftMaster || l.mayHoldWrites()) {
			out.SoftLogs = append(out.SoftLogs, l.SoftLog)
		}
	}
	asked.Wait()
	if resolve(out); logSilent {
		withoutLog(out)
		out.Reason = strings.TrimSuffix("a majority of the site's NATS servers does not answer; "+out.Reason, "; ")
	}
	return *out, nil
}

// withHostStatus updates a member from its host's reply. While the log is silent no node is recorded as gone, so a
// missing reply counts as gone.
func heard(m api.Member, owner bool, status api.Status, err error, logSilent bool) api.Member {
	switch {
	case err != nil && logSilent:
		m.State, m.Error = api.MemberGone, "it does not answer"
	case err != nil && m.State == api.MemberSound:
		m.State, m.Error = api.MemberPending, "it does not answer"
	case err == nil:
		m.Position, m.Error = max(m.Position, status.Applied.Position), cmp.Or(m.Error, status.Error)
		if owner && status.Role == events.Master {
			m.Position = max(m.Position, status.Position.Position)
		}
		if m.Role.Soft() {
			m.Age = &status.Lag.Seconds
		}
	}
	return m
}

// checkNodeDelivered returns an error if a node may have undelivered writes from its time as a soft master.
func (c *Commands) hasDelivered(ctx context.Context, node string) error {
	logs := look(c.ledger, func(state *State) []softLog { return state.softLogsAt(node) })
	for _, l := range askSoftLogs(ctx, c.bus.Conn(), logs, c.timeouts.ClusterStatus) {
		if l.mayHoldWrites() || l.runs && !l.heard {
			return fault.New(fault.Busy, "node %s may have writes to %s that it has not delivered: wait until `%s` shows none, or give them up with --force",
				node, l.name, hints.Command("cluster", "status", l.name.String()))
		}
	}
	return nil
}

// nodeRetire records that a node leaves the site, and reports the directories that it still has.
func (c *Commands) retire(ctx context.Context, r api.Retirement) (api.Retiring, error) {
	if err := events.CheckName(r.Node); err != nil {
		return api.Retiring{}, fault.New(fault.Usage, "node: %w", err)
	}
	if err := c.knowNodes(ctx); err != nil {
		return api.Retiring{}, err
	}
	if !r.Force {
		if err := c.hasDelivered(ctx, r.Node); err != nil {
			return api.Retiring{}, err
		}
	}
	_, err := c.ledger.change(ctx, "retire node "+r.Node, events.StreamPools, func(state *State) (events.Fact, error) {
		var refused error
		switch {
		case state.Retired[r.Node]:
			return nil, nil
		case !slices.Contains(state.staying(), r.Node):
			refused = state.unknown(r.Node)
		case r.Force:
			refused = state.understandSeats()
		default:
			refused = cmp.Or(state.understandSeats(), state.canLose(r.Node, now()))
		}
		if refused != nil {
			return nil, refused
		}
		return &events.NodeRetired{Node: r.Node, At: now()}, nil
	})
	if err != nil {
		return api.Retiring{}, err
	}
	return look(c.ledger, func(state *State) api.Retiring { return state.retiring(r, now()) }), nil
}
