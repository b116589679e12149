package command

import (
	"log/slog"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/remote"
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
}

// Commands answers the requests of operators, and the queries of peers.
type Commands struct {
	stateLog *statelog.Log
	bus      *bus.Bus
	remote   *remote.Client
	node     site.Node
	log      *slog.Logger
	timeouts timeouts.Timeouts
}

// New returns the commands of a site.
func New(c Config) *Commands {
	return &Commands{c.StateLog, c.Bus, c.Remote, c.Node, c.Log, c.Timeouts}
}

// Handlers returns the handlers of all commands and queries.
func (c *Commands) Handlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.SiteInfo, c.siteInfo),
		rpc.On(api.PoolList, c.poolList),
		rpc.On(api.PeerList, c.peerList),
		rpc.On(api.DirectoryList, c.directoryList),
		rpc.On(api.DirectoryResolve, c.DirectoryResolve),
		rpc.On(api.DirectorySummary, c.directorySummary),
		rpc.OnShared(api.SharedResolves, func(r events.DirectoryName) string { return r.Pool }, c.sharedResolve),
		rpc.OnShared(api.SharedLists, func(r api.SharedFilter) string { return r.Pool }, c.SharedList),

		rpc.On(api.PoolCreate, c.poolCreate),
		rpc.On(api.PoolRemove, c.poolRemove),
		rpc.On(api.MirrorEnable, c.mirrorEnable),
		rpc.On(api.MirrorDisable, c.mirrorDisable),

		rpc.On(api.DirectoryCreate, c.directoryCreate),
		rpc.On(api.DirectoryClone, c.directoryClone),
		rpc.On(api.DirectoryRemove, c.directoryRemove),
		rpc.On(api.JournalSet, c.journalSet),
		rpc.On(api.MirrorAdd, c.mirrorAdd),
		rpc.On(api.MirrorRemove, c.mirrorRemove),
		rpc.On(api.MirrorResync, c.mirrorResync),
		rpc.On(api.MirrorSet, c.mirrorSet),
		rpc.On(api.MirrorPlacement, c.mirrorPlacement),
		rpc.On(api.MirrorDiscard, c.mirrorDiscard),

		rpc.On(api.MirrorPromote, c.mirrorPromote),
		rpc.On(api.MirrorDemote, c.mirrorDemote),
		rpc.On(api.MirrorPeers, c.mirrorPeers),

		rpc.On(api.ClusterSet, c.clusterSet),
		rpc.On(api.ClusterStatus, c.clusterStatus),
		rpc.On(api.NodeRetire, c.nodeRetire),
	}
}
