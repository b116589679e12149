package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/natsd"
)

// watchNATS checks periodically, until ctx ends, that the NATS servers and streams still provide the configured
// durability. The checks at startup are not enough, because a server can restart with other settings, and an operator
// can edit a stream. watchNATS logs the faults and records them in the bus, from where the hosts of directories report
// them. A fault stops no service, so that guests keep running.
func (p *process) watchNATS(ctx context.Context) error {
	// Without a quorum, the streams do not answer. A separate goroutine checks them, so that they cannot delay the check
	// of the servers.
	var streams sync.WaitGroup
	defer streams.Wait()
	streams.Go(func() {
		for wait.Sleep(ctx, p.cfg.Timeouts.NATSCheck) {
			p.bus.CheckStreams(ctx, p.cfg.Timeouts.Monitor)
		}
	})

	names := map[string]string{} // by URL, for a server that no longer answers
	var logged []api.NATSFault
	for running := true; running; running = wait.Sleep(ctx, p.cfg.Timeouts.NATSCheck) {
		found := p.checkServers(ctx, names)
		if ctx.Err() != nil {
			break
		}
		p.bus.SetServerFaults(found)
		found = p.bus.Faults()
		for _, f := range found {
			if !slices.Contains(logged, f) {
				p.log.Warn("NATS does not provide the configured durability", "of", f.Of, "cause", f.Cause)
			}
		}
		logged = found
	}
	return nil
}

// checkServers returns the faults of the external NATS servers, such as a server that is silent or does not sync. It
// returns nil if this process embeds its server. names maps each monitoring URL to the last known name of its server.
// checkServers updates names, so that a later call can name a server that no longer answers.
func (p *process) checkServers(ctx context.Context, names map[string]string) []api.NATSFault {
	if p.nats != nil {
		return nil
	}
	if p.cfg.natsMonitor == "" {
		return p.checkEmbedder(ctx)
	}
	nc := p.bus.Conn()
	use := serverUse{server: nc.ConnectedServerId(), cluster: nc.ConnectedClusterName(), syncs: p.cfg.durability != durabilityRelaxed}
	all := p.cfg.queryMonitors(ctx)
	if nc.ConnectedServerId() != use.server { // the server has restarted meanwhile, with a new id
		use.server = ""
	}
	var running []string
	for i, m := range all {
		if m.err == nil && use.cluster != "" && m.Cluster.Name == use.cluster {
			running = append(running, m.ServerName)
		}
		names[m.url] = cmp.Or(m.ServerName, names[m.url])
		all[i].ServerName = names[m.url]
	}
	p.monitored.Store(&running)
	return append(serverFaults(all, use), p.cfg.checkLinks(ctx, all, use.cluster)...)
}

// checkEmbedder returns a fault if this process needs synced writes, but the Tidemark process that embeds its NATS
// server has restarted with --durability relaxed.
func (p *process) checkEmbedder(ctx context.Context) []api.NATSFault {
	if p.cfg.durability != durabilitySync {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timeouts.Embedder)
	defer cancel()
	info, err := api.LogInfo.Call(ctx, api.ToSite(p.bus.Conn()), api.Nothing{})
	// A process that does not answer this request does not confirm syncs either, so no write is wrongly taken as durable.
	if err != nil || info.Sync != string(natsd.SyncNever) {
		return nil
	}
	return []api.NATSFault{{
		Kind:  api.ServerUnsynced,
		Of:    redact.URL(p.cfg.NATSURL),
		Cause: "the process that embeds it runs with --durability relaxed",
	}}
}

// serverUse describes how a process uses external servers.
type serverUse struct {
	server, cluster string // of its connection; empty if that is not known
	syncs           bool   // its durability needs servers that sync
}

// serverFaults returns the faults that the replies of the NATS monitoring endpoints show: servers that are silent, that
// do not sync, or that --nats-monitor does not cover. use names the server and the cluster that this process is
// connected to, and says whether the process needs servers that sync.
func serverFaults(all []monitorReply, use serverUse) (found []api.NATSFault) {
	ours := func(m monitorReply) bool { return m.err == nil && (use.cluster == "" || m.Cluster.Name == use.cluster) }
	hasLeader := slices.ContainsFunc(all, func(m monitorReply) bool { return ours(m) && m.JetStream.Meta.Leader != "" })
	answered := map[string]bool{} // by server ID
	size := 0                     // of the cluster, as its servers report it
	unknown := 0                  // endpoints that are silent, or belong to another cluster
	for _, m := range all {
		add := func(kind api.NATSFaultKind, cause string) {
			if m.ServerName != "" && m.ServerName != m.ServerID { // a server without a name is called by its id
				cause = "server " + m.ServerName + ": " + cause
			}
			found = append(found, api.NATSFault{Kind: kind, Of: m.url, Cause: cause})
		}
		if m.err != nil {
			unknown++
			add(api.ServerSilent, m.err.Error())
			continue
		}
		if !ours(m) {
			unknown++
			if use.syncs {
				add(api.ServerUnchecked, "it belongs to another cluster than --nats-url")
			}
			continue
		}
		answered[m.ServerID] = true
		size = max(size, m.JetStream.Meta.Size)
		if use.syncs && !m.JetStream.Config.SyncAlways {
			add(api.ServerUnsynced, "it runs without `sync_interval: always`")
		}
		if hasLeader && m.JetStream.Meta.Leader == "" {
			add(api.ServerSilent, "it knows no leader, although the other servers have one")
		}
	}

	// Check that --nats-monitor covers all servers.
	named := len(answered) + unknown
	ownServerMissing := use.server != "" && !answered[use.server]
	switch {
	case !use.syncs:
	case named < size:
		cause := fmt.Sprintf("--nats-monitor names %d of the %d NATS servers", named, size)
		found = append(found, api.NATSFault{Kind: api.ServerUnchecked, Cause: cause})
	case unknown == 0 && ownServerMissing:
		found = append(found, api.NATSFault{Kind: api.ServerUnchecked, Cause: "--nats-monitor does not name the server that --nats-url reaches"})
	}
	return found
}
