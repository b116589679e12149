package agent

import (
	"context"
	"fmt"
	"log/slog"

	"tidemark/internal/cluster/lease"
)

// Leasing is a [Host] that serves its directories only while its incarnation's lease is good.
type Leasing interface {
	// Servers returns nil where the process embeds no NATS server.
	Servers() lease.Servers
	// Leased is called with the lease of each incarnation, before that acquires anything.
	Leased(*lease.Lease)
}

// takeLease returns once the incarnation has its lease, or with ctx's error. A log on a single server has no leases,
// and the renewer is nil.
func (a *agent) takeLease(ctx context.Context, log *slog.Logger) (renewer *lease.Keeper, err error) {
	if a.bus.Replicas() == 1 {
		return nil, nil //nolint:nilnil // a nil keeper does nothing
	}
	cfg := lease.Config{Bus: a.bus, Node: a.node.Name, Service: a.service, Incarnation: a.node.Incarnation, Former: a.former, Log: log}
	cfg.FailureTimeout = a.node.FailureTimeout
	host, leasing := a.host.(Leasing)
	if leasing {
		cfg.Servers = host.Servers()
	}
	renewer, err = lease.Take(ctx, cfg, func(rival string) {
		a.reportRival(ctx, log, rival, "the one that was there first")
	})
	if err != nil {
		return nil, fmt.Errorf("take the lease of %s at %s: %w", a.service, a.node.Name, err)
	}
	if leasing {
		host.Leased(renewer.Lease())
	}
	return renewer, nil
}
