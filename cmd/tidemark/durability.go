package main

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/fault"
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
func (cfg *serveConfig) syncMode() natsd.SyncMode {
	if cfg.durability == durabilityRelaxed {
		return natsd.SyncNever
	}
	if cfg.durability == durabilityQuorum {
		return natsd.SyncAlways
	}
	return natsd.SyncFiles
}

// externalSyncer returns the way to make an external server's log safe. It fails if there is no proof that the server
// provides the configured durability.
func externalSyncer(ctx context.Context, cfg serveConfig, b *bus.Bus) (bus.Syncer, error) {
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
	case !rpc.Nobody(err):
		return nil, err
	}
	return nil, fault.New(fault.NotReady, "nothing shows that the NATS server at %s syncs its log: run it with `sync_interval: always` and name its monitoring with --nats-monitor http://HOST:8222, or say --durability relaxed", redact.URL(cfg.NATSURL))
}

// queryEmbedder queries the Tidemark process that embeds the server, if there is one. It retries if that process is
// stopping, because another may start.
func queryEmbedder(ctx context.Context, b *bus.Bus, timeout time.Duration) (api.LogInfoReply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var policyErr error
	for {
		info, err := rpc.Call[api.LogInfoReply](ctx, b.Conn(), api.LogInfo, api.Nothing{})
		if ctx.Err() != nil && policyErr != nil {
			return info, policyErr // the deadline passed during the last attempt
		}
		again := rpc.Nobody(err) || fault.CodeOf(err) == fault.NotReady
		if !again || !wait.Sleep(ctx, embedderRetryDelay) {
			return info, err
		}
		policyErr = err
	}
}

// varz is the part of a NATS server's /varz page that the durability checks use.
type varz struct {
	ServerID string `json:"server_id"`
	Cluster  struct {
		Name string `json:"name"`
	} `json:"cluster"`
	JetStream struct {
		Meta struct {
			Size int `json:"cluster_size"`
		} `json:"meta"`
		Config struct {
			SyncAlways bool `json:"sync_always"`
		} `json:"config"`
	} `json:"jetstream"`
}

// checkServerSyncs returns nil if the monitoring endpoints include the connected server, and all report that they sync
// every message.
func checkServerSyncs(all []monitorReply, server string) error {
	ours := slices.ContainsFunc(all, func(m monitorReply) bool { return m.ServerID == server })
	for _, m := range all {
		switch {
		case m.err != nil:
			return m.err
		case !ours:
			return fault.New(fault.NotReady, "NATS monitoring at %s belongs to another server than --nats-url", m.url)
		case !m.JetStream.Config.SyncAlways:
			return fault.New(fault.NotReady, "the NATS server does not sync every message: set `sync_interval: always` in its jetstream block, or say --durability relaxed")
		}
	}
	return nil
}

func queryMonitor(ctx context.Context, monitor string) (varz, error) {
	var v varz
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSuffix(monitor, "/")+"/varz", nil)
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
	body, err := ReadLimited(resp.Body, monitorBytesMax)
	if err != nil {
		return v, err
	}
	return v, json.Unmarshal(body, &v)
}
