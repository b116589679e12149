package agent

import (
	"context"
	"fmt"
	"log/slog"

	"tidemark/internal/cluster/lease"
)

// Leasing is a [Host] that answers for its directories only while its incarnation's lease is good.
type Leasing interface {
	// Servers returns nil where the process embeds no NATS server.
	Servers() lease.Servers
	// Leased is told the lease of each incarnation, before that is asked to acquire anything.
	Leased(*lease.Lease)
}

// takeLease returns once the incarnation has its lease, or with ctx's error. A log of one server has no leases: the
// keeper is nil.
func (a *agent) takeLease(ctx context.Context, log *slog.Logger) (keeper *lease.Keeper, err error) {
	if a.bus.Replicas() == 1 {
		return nil, nil //nolint:nilnil // a nil keeper does nothing
	}
	cfg := lease.Config{Bus: a.bus, Node: a.node.Name, Service: a.service, Incarnation: a.node.Incarnation, Former: a.former, Log: log}
	cfg.FailureTimeout = a.node.FailureTimeout
	holder, leasing := a.holder.(Leasing)
	if leasing {
		cfg.Servers = holder.Servers()
	}
	keeper, err = lease.Take(ctx, cfg, func(rival string) {
		a.tellRival(ctx, log, rival, "the one that was there first")
	})
	if err != nil {
		return nil, fmt.Errorf("take the lease of %s at %s: %w", a.service, a.node.Name, err)
	}
	if leasing {
		holder.Leased(keeper.Lease())
	}
	return keeper, nil
}
