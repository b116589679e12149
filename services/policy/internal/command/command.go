// Package command answers the requests for pools, directories, roles, copies and keys. A command checks the latest
// state and records an intent as a fact, which policy's controller then carries out.
//
// Queries change nothing. While the log has no quorum, only operators get replies, from the last folded state. Peers do
// not, because they act on the reply.
package command

import (
	"context"
	"log/slog"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/remote"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
	"tidemark/services/policy/internal/timeouts"
)

// Config is what [Commands] depends on.
type Config struct {
	StateLog *statelog.Log
	Bus      *bus.Bus
	Remote   *remote.Client
	Node     site.Node
	Log      *slog.Logger
	Timeouts timeouts.Timeouts
	// FullStreams returns the control streams that fill up.
	FullStreams func() []api.FullStream
}

// Commands answers the requests of operators, and the queries of peers.
type Commands struct {
	stateLog *statelog.Log
	bus      *bus.Bus
	remote   *remote.Client
	node     site.Node
	log      *slog.Logger
	timeouts timeouts.Timeouts

	fullStreams func() []api.FullStream
}

// New returns the commands of a site.
func New(c Config) *Commands {
	return &Commands{
		stateLog: c.StateLog, bus: c.Bus, remote: c.Remote, node: c.Node, log: c.Log, timeouts: c.Timeouts,
		fullStreams: c.FullStreams,
	}
}

// Handlers returns the handlers of all commands and queries.
func (c *Commands) Handlers() []rpc.Handler {
	return []rpc.Handler{
		api.SiteInfo.Handle(c.siteInfo),
		api.PoolList.Handle(c.poolList),
		api.PeerList.Handle(c.peerList),
		api.DirectoryList.Handle(c.directoryList),
		api.DirectoryResolve.Handle(c.DirectoryResolve),
		api.DirectorySummary.Handle(c.directorySummary),
		api.HandleShared(api.SharedResolve, func(r events.DirectoryName) string { return r.Pool }, c.sharedResolve),
		api.HandleShared(api.SharedList, func(r api.SharedFilter) string { return r.Pool }, c.SharedList),

		api.PoolCreate.Handle(c.poolCreate),
		api.PoolSet.Handle(c.poolSet),
		api.PoolRemove.Handle(c.poolRemove),
		api.MirrorEnable.Handle(c.mirrorEnable),
		api.MirrorDisable.Handle(c.mirrorDisable),

		api.DirectoryCreate.Handle(c.directoryCreate),
		api.DirectoryClone.Handle(c.directoryClone),
		api.CloneImage.Handle(c.cloneImage),
		api.DirectoryRemove.Handle(c.directoryRemove),
		api.JournalSet.Handle(c.journalSet),
		api.MirrorAdd.Handle(c.mirrorAdd),
		api.MirrorRemove.Handle(c.mirrorRemove),
		api.MirrorKeep.Handle(c.mirrorKeep),
		api.MirrorResync.Handle(c.mirrorResync),
		api.MirrorSet.Handle(c.mirrorSet),
		api.MirrorDefaultsSet.Handle(c.mirrorDefaultsSet),
		api.MirrorDefaultsList.Handle(c.mirrorDefaultsList),
		api.MirrorDefaultsRemove.Handle(c.mirrorDefaultsRemove),
		api.MirrorPlacement.Handle(c.mirrorPlacement),
		api.MirrorDiscard.Handle(c.mirrorDiscard),

		api.TreeScheduleCreate.Handle(c.treeScheduleCreate),
		api.TreeScheduleList.Handle(c.treeScheduleList),
		api.TreeScheduleRemove.Handle(c.treeScheduleRemove),

		api.MirrorPromote.Handle(c.mirrorPromote),
		api.MirrorDemote.Handle(c.mirrorDemote),
		api.PeerDirectories.Handle(c.peerDirectories),
		api.MirrorPeers.Handle(c.mirrorPeers),

		api.ClusterSet.Handle(c.clusterSet),
		api.ClusterStatus.Handle(c.clusterStatus),
		api.NodeRetire.Handle(c.nodeRetire),

		api.DrillBegin.Handle(c.drillBegin),
		api.DrillEnd.Handle(c.drillEnd),
		api.DrillForget.Handle(c.drillForget),
		api.DrillClone.Handle(c.drillClone),
		api.DrillRemove.Handle(c.drillRemove),

		api.AccessInvite.Handle(c.accessInvite),
		api.AccessList.Handle(c.accessList),
		api.AccessRevoke.Handle(c.accessRevoke),
	}
}

func (c *Commands) mirrorEnable(ctx context.Context, r api.Pool) (api.Pool, error) {
	if _, err := c.EnableMirroring(ctx, r.Pool); err != nil {
		return api.Pool{}, err
	}
	return c.describePool(r.Pool), nil
}

// EnableMirroring enables mirroring of a pool, and reports whether it was off.
func (c *Commands) EnableMirroring(ctx context.Context, pool string) (enabled bool, err error) {
	err = c.stateLog.ChangePool(ctx, "enable mirroring of", pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
		enabled = !p.Mirroring
		if p.Mirroring {
			return nil, nil
		}
		return &events.MirrorEnabled{Pool: pool, At: statelog.Now()}, nil
	})
	return enabled, err
}

// mirrorDisable stops mirroring of a pool in both directions: peers stop following the pool's directories, and the
// pool's replicas pause. The peers, the seats and the copies all stay, so mirroring resumes when it is enabled again.
func (c *Commands) mirrorDisable(ctx context.Context, r api.Pool) (api.Pool, error) {
	err := c.stateLog.ChangePool(ctx, "disable mirroring of", r.Pool, func(_ *state.State, p *state.Pool) (events.Fact, error) {
		if !p.Mirroring {
			return nil, nil
		}
		return &events.MirrorDisabled{Pool: r.Pool, At: statelog.Now()}, nil
	})
	if err != nil {
		return api.Pool{}, err
	}
	return c.describePool(r.Pool), nil
}

// UnpairLocalPools ends one side of a pool's peerings with other pools of this site. For each such peer of the pool for
// which selected returns true, it removes the other pool's record of the peering. Callers remove the pool's own record
// afterwards. If they are interrupted, that record is still there, so the removal can be repeated.
func (c *Commands) UnpairLocalPools(ctx context.Context, pool string, selected func(*state.State, events.PeerAdded) bool) error {
	for found := true; found; { // each pass removes one peer
		err := c.stateLog.ChangePool(ctx, "remove a peer of", pool, func(st *state.State, p *state.Pool) (events.Fact, error) {
			for _, peer := range p.Peers {
				if back, ok := st.Counterpart(peer); ok && selected(st, peer) {
					return &events.PeerRemoved{Pool: back.Pool, Peer: back.Peer, At: statelog.Now()}, nil
				}
			}
			found = false
			return nil, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
