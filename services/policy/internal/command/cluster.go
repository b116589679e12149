package command

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

// clusterSet changes a directory's configured copies, and returns the cluster with any warnings for the operator.
func (c *Commands) clusterSet(ctx context.Context, r api.ClusterSettings) (api.ClusterSetReply, error) {
	name, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.ClusterSetReply{}, err
	}
	if err := c.catchUpInstances(ctx); err != nil {
		return api.ClusterSetReply{}, err
	}

	var before state.Cluster
	what := "configure the copies of " + name.String()
	_, err = c.stateLog.Change(ctx, what, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		d, err := st.FindActive(name)
		if err != nil {
			return nil, err
		}
		before = d.Cluster
		next := st.Requested(d, r)
		if err := st.CheckCluster(next); err != nil {
			return nil, err
		}
		if next == d.Cluster.OrSingle() {
			return nil, nil
		}
		return next.Fact(d, statelog.Now()), nil
	})
	if err != nil {
		return api.ClusterSetReply{}, err
	}

	var reply api.ClusterSetReply
	c.stateLog.View(func(st *state.State) {
		var d *state.Directory
		if d, err = st.Find(name); err != nil {
			return
		}
		reply.Cluster = *st.DescribeCluster(d.ID, statelog.Now())
		reply.Warnings = lists.Map(d.Cluster.Warnings(c.bus.Replicas()), prose.Plain)
		if fewer := st.DefaultWarning(d); fewer != "" {
			reply.Warnings = slices.Insert(reply.Warnings, 0, prose.Of(fewer))
		}
		if was := before.SoftMaster; was != "" && was != d.Cluster.SoftMaster {
			reply.Warnings = append(reply.Warnings,
				prose.Sprintf("node %s keeps delivering the writes that it has accepted, and accepts more until it receives this change: keep its data folder until it runs and `%s` shows nothing undelivered",
					was, hints.Command("cluster", "status", name.String())))
		}
	})
	return reply, err
}

func (c *Commands) catchUpInstances(ctx context.Context) error {
	return c.stateLog.CatchUp(ctx, c.timeouts.Quorum, events.StreamInstances)
}

// clusterStatus handles `cluster status`. It describes a directory's copies from the state, updates each with the
// current status from its host, and adds the soft masters' reports on undelivered writes. It also answers while the
// site's NATS servers have no quorum, and then says so.
func (c *Commands) clusterStatus(ctx context.Context, r events.DirectoryName) (api.Cluster, error) {
	name, err := state.CheckName(r)
	if err != nil {
		return api.Cluster{}, err
	}
	var id events.DirectoryID
	var logSilent bool
	var logs []state.SoftLog
	out, err := statelog.QueryOrStale(ctx, c.stateLog, func(st *state.State, noQuorum bool) (*api.Cluster, error) {
		d, err := st.Find(name)
		if err != nil {
			return nil, err
		}
		id = d.ID
		logSilent = noQuorum
		logs = st.SoftLogs(d)
		return st.DescribeCluster(id, statelog.Now()), nil
	})
	if err != nil {
		return api.Cluster{}, err
	}

	requestCtx, cancel := context.WithTimeout(ctx, c.timeouts.ClusterStatus)
	defer cancel()
	var wg sync.WaitGroup
	for i, m := range out.Nodes {
		seat := events.SeatID{Directory: id}
		if m.Node != out.Owner {
			seat.Node = m.Node
		}
		if m.State != api.MemberGone {
			wg.Go(func() {
				status, err := api.DirectoryStatus.Call(requestCtx, api.ToSeat(c.bus.Conn(), seat), api.Nothing{})
				out.Nodes[i] = withHostStatus(m, seat.Node == "", status, err, logSilent)
			})
		}
	}
	for _, l := range querySoftLogs(requestCtx, c.bus.Conn(), logs, c.timeouts.ClusterStatus) {
		if l.Replied && (l.Node == out.SoftMaster || l.MayHoldWrites()) {
			out.SoftLogs = append(out.SoftLogs, l.SoftLog)
		}
	}
	wg.Wait()

	state.ResolveQuorum(out)
	if logSilent {
		state.MarkNoQuorum(out)
		out.Reason = strings.TrimSuffix("a majority of the site's NATS servers does not answer; "+out.Reason, "; ")
	}
	return *out, nil
}

// withHostStatus returns the description m of a copy, updated with its host's reply (status or err). owner says whether
// the host is the directory's owner.
//
// logSilent means that the site's NATS servers have no quorum. No node's death can be recorded then, so a host that
// does not reply is shown as gone. Otherwise a healthy host that does not reply is only shown as pending.
func withHostStatus(m api.Member, owner bool, status api.Status, err error, logSilent bool) api.Member {
	switch {
	case err != nil && logSilent:
		m.State = api.MemberGone
		m.Error = "it does not answer"
	case err != nil && m.State == api.MemberHealthy:
		m.State = api.MemberPending
		m.Error = "it does not answer"
	case err == nil:
		m.Position = max(m.Position, status.Applied.Position)
		m.Error = cmp.Or(m.Error, status.Error)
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
func (c *Commands) checkNodeDelivered(ctx context.Context, node string) error {
	logs := statelog.Get(c.stateLog, func(st *state.State) []state.SoftLog { return st.SoftLogsAt(node) })
	for _, l := range querySoftLogs(ctx, c.bus.Conn(), logs, c.timeouts.ClusterStatus) {
		if l.MayHoldWrites() || (l.Running && !l.Replied) {
			return fault.New(fault.Busy, "node %s may have writes to %s that it has not delivered: wait until `%s` shows none, or give them up with --force",
				node, l.DirectoryName, hints.Command("cluster", "status", l.DirectoryName.String()))
		}
	}
	return nil
}

// nodeRetire records that a node leaves the site for good, and reports the directories that the node still has.
func (c *Commands) nodeRetire(ctx context.Context, r api.Retirement) (api.Retiring, error) {
	if err := events.CheckName(r.Node); err != nil {
		return api.Retiring{}, fault.New(fault.Usage, "node: %w", err)
	}
	if err := c.catchUpInstances(ctx); err != nil {
		return api.Retiring{}, err
	}
	if !r.Force {
		if err := c.checkNodeDelivered(ctx, r.Node); err != nil {
			return api.Retiring{}, err
		}
	}

	_, err := c.stateLog.Change(ctx, "retire node "+r.Node, events.StreamPools, func(st *state.State) (events.Fact, error) {
		switch {
		case st.Retired[r.Node]:
			return nil, nil
		case !slices.Contains(st.ActiveNodes(), r.Node):
			return nil, st.UnknownNodeError(r.Node)
		case !r.Force:
			if err := st.CheckRetirable(r.Node, statelog.Now()); err != nil {
				return nil, err
			}
		}
		return &events.NodeRetired{Node: r.Node, At: statelog.Now()}, nil
	})
	if err != nil {
		return api.Retiring{}, err
	}
	return statelog.Get(c.stateLog, func(st *state.State) api.Retiring { return st.RetirementStatus(r, statelog.Now()) }), nil
}

// querySoftLogs asks soft masters about the writes that they have not delivered to the owner yet. logs has one entry
// for each node and directory. querySoftLogs asks each running node once, stores the node's report in its entries, and
// returns logs. Replied stays false for a node that does not answer within timeout.
func querySoftLogs(ctx context.Context, nc *nats.Conn, logs []state.SoftLog, timeout time.Duration) []state.SoftLog {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	byNode := map[string][]*state.SoftLog{}
	for i, l := range logs {
		if l.Running {
			byNode[l.Node] = append(byNode[l.Node], &logs[i])
		}
	}
	var wg sync.WaitGroup
	for node, nodeLogs := range byNode {
		wg.Go(func() {
			report, err := api.HostReport.At(node, events.ServiceReplayer).Call(ctx, api.ToSite(nc), api.ReportRequest{Unusual: true})
			for _, l := range nodeLogs {
				l.Replied = err == nil
				// A report without a directory counts for every directory of the node.
				covers := func(s api.SoftLog) bool { return s.Directory == l.Directory || s.Directory == "" }
				if i := slices.IndexFunc(report.SoftLogs, covers); i >= 0 {
					l.SoftLog = report.SoftLogs[i]
				}
			}
		})
	}
	wg.Wait()
	return logs
}
