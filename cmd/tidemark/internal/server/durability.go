package server

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// The values of --durability.
const (
	durabilitySync    = "sync"
	durabilityQuorum  = "quorum"
	durabilityRelaxed = bus.Relaxed
)

const (
	monitorBytesMax    = 4 << 20
	embedderRetryDelay = 100 * time.Millisecond
)

// Durabilities returns the values of --durability.
func Durabilities() []string { return []string{durabilitySync, durabilityQuorum, durabilityRelaxed} }

// syncMode returns the sync mode of the embedded server.
func (cfg *Config) syncMode() natsd.SyncMode {
	if cfg.durability == durabilityRelaxed {
		return natsd.SyncNever
	}
	if cfg.durability == durabilityQuorum {
		return natsd.SyncAlways
	}
	return natsd.SyncFiles
}

// externalSyncer returns the syncer for an external NATS server. A syncer is what makes the server's acknowledged
// messages durable. If the server syncs every message by itself, the result is [bus.Unsynced], which adds no sync.
// externalSyncer fails if there is no proof that the server provides the configured durability.
func externalSyncer(ctx context.Context, cfg Config, b *bus.Bus) (bus.Syncer, error) {
	switch cfg.durability {
	case durabilityRelaxed:
		return bus.RelaxedSyncer{Conn: b.Conn()}, nil
	case durabilityQuorum: // [process.adoptSiteDurability] has checked the servers
		return bus.Unsynced{}, nil
	}
	if len(cfg.monitors()) > 0 {
		return bus.Unsynced{}, checkServerSyncs(cfg.queryMonitors(ctx), b.Conn().ConnectedServerId())
	}
	info, err := queryEmbedder(ctx, b, min(cfg.Timeouts.Embedder, cfg.ConnectTimeout))
	switch {
	case err == nil && info.Sync == string(natsd.SyncNever):
		return nil, fault.New(fault.NotReady, "the NATS server at %s does not sync its log (it runs with --durability relaxed): run it with sync, or say --durability relaxed here too", redact.URL(cfg.NATSURL))
	case err == nil:
		return bus.NewRemoteSyncer(b.Conn()), nil
	case !rpc.IsNoResponder(err):
		return nil, err
	}
	return nil, fault.New(fault.NotReady, "nothing shows that the NATS server at %s syncs its log: run it with `sync_interval: always` and name its monitoring with --nats-monitor http://HOST:8222, or say --durability relaxed", redact.URL(cfg.NATSURL))
}

// queryEmbedder asks the Tidemark process that embeds the NATS server for the server's settings, such as its sync mode.
// If no process answers or the process is stopping, queryEmbedder retries until the timeout, because a new process may
// start.
func queryEmbedder(ctx context.Context, b *bus.Bus, timeout time.Duration) (api.LogInfoReply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var previous error
	for {
		info, err := api.LogInfo.Call(ctx, api.ToSite(b.Conn()), api.Nothing{})
		if ctx.Err() != nil && previous != nil {
			return info, previous // ctx ended during this attempt; the previous error is more informative
		}
		retry := rpc.IsNoResponder(err) || fault.CodeOf(err) == fault.NotReady
		if !retry || !wait.Sleep(ctx, embedderRetryDelay) {
			return info, err
		}
		previous = err
	}
}

// varz is the part of a NATS server's /varz page that the durability checks use.
type varz struct {
	ServerID   string `json:"server_id"`
	ServerName string `json:"server_name"`
	Cluster    struct {
		Name string `json:"name"`
	} `json:"cluster"`
	JetStream struct {
		Meta struct {
			Size   int    `json:"cluster_size"`
			Leader string `json:"leader"`
		} `json:"meta"`
		Config struct {
			SyncAlways bool `json:"sync_always"`
		} `json:"config"`
	} `json:"jetstream"`
}

// checkServerSyncs returns nil if the replies of the NATS monitoring endpoints prove that every message is synced. Each
// endpoint must report that it syncs every message, and one of them must belong to the server that this process is
// connected to. server is the ID of that server.
func checkServerSyncs(all []monitorReply, server string) error {
	includesServer := slices.ContainsFunc(all, func(m monitorReply) bool { return m.ServerID == server })
	for _, m := range all {
		switch {
		case m.err != nil:
			return m.err
		case !includesServer:
			return fault.New(fault.NotReady, "NATS monitoring at %s belongs to another server than --nats-url", m.url)
		case !m.JetStream.Config.SyncAlways:
			return fault.New(fault.NotReady, "the NATS server does not sync every message: set `sync_interval: always` in its jetstream block, or say --durability relaxed")
		}
	}
	return nil
}

// jsz is the part of a NATS server's /jsz page that the durability checks use.
type jsz struct {
	Disabled bool `json:"disabled"`
	Config   struct {
		SyncAlways bool `json:"sync_always"`
	} `json:"config"`
}

// queryServer returns the settings of a NATS server from the /varz page of its monitoring endpoint. A server fills in
// the JetStream settings of that page only at the first request. If that request came early in the server's start, the
// page lacks them for good. So if /varz does not show that the server syncs, queryServer also reads /jsz, which costs
// more but always has the JetStream settings.
func queryServer(ctx context.Context, monitor string) (varz, error) {
	v, err := queryMonitor[varz](ctx, monitor, "/varz")
	if err != nil || v.JetStream.Config.SyncAlways {
		return v, err
	}
	jetStream, _ := queryMonitor[jsz](ctx, monitor, "/jsz") // after an error, the server counts as not syncing
	if jetStream.Disabled {
		return v, errors.New("the server does not run JetStream")
	}
	v.JetStream.Config = jetStream.Config
	return v, nil
}

// queryMonitor fetches one JSON page from a NATS server's monitoring endpoint.
func queryMonitor[Page any](ctx context.Context, monitor, path string) (Page, error) {
	var v Page
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSuffix(monitor, "/")+path, nil)
	if err != nil {
		return v, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return v, err
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	if resp.StatusCode != http.StatusOK {
		return v, errors.New(resp.Status)
	}
	body, err := fileio.ReadLimited(resp.Body, monitorBytesMax)
	if err != nil {
		return v, err
	}
	err = json.Unmarshal(body, &v)
	return v, err
}

// raiseDurability sets the durability to quorum, and fails if the operator has chosen relaxed. It is called for a site
// with replicated streams. The durability sync promises that a flush is answered only once the data is on disk. A
// replicated stream keeps that promise only if each server syncs each message, which is what quorum requires.
func (cfg *Config) raiseDurability() error {
	if cfg.durability == durabilityRelaxed {
		return fault.New(fault.Usage, "--durability relaxed: the nodes of this site replicate its streams, and sync all that they acknowledge: leave it out, or say quorum")
	}
	cfg.durability = durabilityQuorum
	return nil
}

// adoptSiteDurability is for a process that uses an external NATS server. It raises the process's durability to quorum
// if the site's streams are replicated. If the durability is quorum, it checks that the servers form a cluster and sync
// every message. A site may also keep unreplicated streams on a cluster, and the process then keeps its configured
// durability.
func (p *process) adoptSiteDurability(ctx context.Context, b *bus.Bus) error {
	cluster := b.Conn().ConnectedClusterName()
	switch {
	case cluster == "" && p.cfg.durability == durabilityQuorum:
		return fault.New(fault.NotReady, "--durability quorum: the NATS server at %s is not one of a cluster: name one of at least %d servers, or say --durability sync", redact.URL(p.cfg.NATSURL), natsd.Replicas)
	case cluster == "":
		return nil
	case natsd.IsEmbeddedCluster(cluster):
		if err := p.cfg.raiseDurability(); err != nil {
			return err
		}
		// The cluster's nodes answer once they have created the site, or grown an existing one into the cluster.
		return p.retryAcrossElections(ctx, func(ctx context.Context) error {
			_, err := queryEmbedder(ctx, b, p.cfg.Timeouts.Embedder)
			return err
		})
	}

	// The cluster consists of external servers. The site uses quorum if all its streams are replicated.
	var replicated, single []string
	err := p.retryAcrossElections(ctx, func(ctx context.Context) (err error) {
		replicated, single, err = siteStreamsOf(ctx, b)
		return err
	})
	if err != nil {
		return err
	}
	if len(replicated) > 0 && len(single) == 0 {
		if err := p.cfg.raiseDurability(); err != nil {
			return err
		}
	}

	switch {
	case p.cfg.durability != durabilityQuorum:
		return nil
	case len(single) > 0:
		return fault.New(fault.NotReady, "--durability quorum: the stream %s has fewer than %d replicas: raise all streams of the site (`nats stream edit --replicas %d`), or say --durability sync", single[0], natsd.Replicas, natsd.Replicas)
	case p.cfg.natsMonitor == "":
		return fault.New(fault.NotReady, "nothing shows that the NATS servers at %s sync their logs: run each with `sync_interval: always`, and name the monitoring of all with --nats-monitor http://HOST:8222,…", redact.URL(p.cfg.NATSURL))
	}
	founded := len(replicated) > 0 // the site's streams exist already
	unproven, err := checkClusterSyncs(p.cfg.queryMonitors(ctx), cluster, founded)
	for _, why := range unproven {
		p.log.Warn("a NATS server does not show that it syncs", "error", why)
	}
	return err
}

// siteStreamsOf partitions the site's existing streams by whether they have enough replicas for a quorum.
func siteStreamsOf(ctx context.Context, b *bus.Bus) (replicated, single []string, err error) {
	for _, s := range events.SiteStreams() {
		switch replicas, err := b.StreamReplicas(ctx, s.Name); {
		case errors.Is(err, bus.ErrNotFound):
		case err != nil:
			return nil, nil, err
		case replicas >= natsd.Replicas:
			replicated = append(replicated, s.Name)
		default:
			single = append(single, s.Name)
		}
	}
	return replicated, single, nil
}

// monitors returns the URLs of --nats-monitor.
func (cfg *Config) monitors() []string {
	if cfg.natsMonitor == "" {
		return nil
	}
	// Only a comma before a scheme is a separator: any other may be part of a password.
	onePerLine := regexp.MustCompile(`\s*,\s*(https?://)`).ReplaceAllString(cfg.natsMonitor, "\n$1")
	return strings.Split(onePerLine, "\n")
}

// monitorReply is the response of one server's monitoring endpoint.
type monitorReply struct {
	varz
	url string // redacted
	err error
}

// queryMonitors queries all servers of --nats-monitor at once, and returns their replies in the flag's order.
func (cfg *Config) queryMonitors(ctx context.Context) []monitorReply {
	ctx, cancel := context.WithTimeout(ctx, cfg.Timeouts.Monitor)
	defer cancel()
	urls := cfg.monitors()
	all := make([]monitorReply, len(urls))
	var queries sync.WaitGroup
	for i, url := range urls {
		queries.Go(func() {
			m := monitorReply{url: redact.URL(url)}
			if m.varz, m.err = queryServer(ctx, url); m.err != nil {
				m.err = fault.New(fault.NotReady, "NATS monitoring at %s: %w", m.url, redact.Error(m.err))
			}
			all[i] = m
		})
	}
	queries.Wait()
	return all
}

// checkClusterSyncs fails unless the replies of the monitoring endpoints show that each server of a NATS cluster syncs
// every message. founded is set if the site exists already. Such a site has passed this check before, and must be able
// to start while a minority of the servers is down. The errors of the servers that are down are then returned in
// unreachable, and do not fail the check.
func checkClusterSyncs(all []monitorReply, cluster string, founded bool) (unreachable []error, err error) {
	proven := map[string]bool{}
	size := 0
	for _, m := range all {
		switch {
		case m.err != nil:
			unreachable = append(unreachable, m.err)
			continue
		case m.Cluster.Name != cluster:
			return nil, fault.New(fault.NotReady, "NATS monitoring at %s belongs to another cluster than --nats-url", m.url)
		case !m.JetStream.Config.SyncAlways:
			return nil, fault.New(fault.NotReady, "the NATS server of %s does not sync every message: set `sync_interval: always` in the jetstream block of each server", m.url)
		}
		proven[m.ServerID] = true
		size = max(size, m.JetStream.Meta.Size)
	}

	majorityProven := 2*len(proven) > max(size, len(all))
	mayStartWithoutSome := founded && majorityProven
	switch {
	case len(unreachable) > 0 && !mayStartWithoutSome:
		return nil, unreachable[0]
	case size < natsd.Replicas:
		return nil, fault.New(fault.NotReady, "--durability quorum: the NATS cluster has %s with JetStream, and needs %d", quantity.Count(size, "server", "servers"), natsd.Replicas)
	case len(proven)+len(unreachable) < size:
		return nil, fault.New(fault.NotReady, "--nats-monitor names %d of the %d NATS servers: name the monitoring of each, with commas between", len(proven)+len(unreachable), size)
	}
	return unreachable, nil
}
