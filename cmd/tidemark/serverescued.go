package main

import (
	"context"
	"errors"
	"io"
	"log/slog"

	"tidemark/internal/cluster/site"
	"tidemark/internal/stream/natsd"
)

// Run runs one process of a site until ctx ends, and prints the ready line to out.
//
// It handles a site that has been rescued. The rescued node runs alone until the other nodes exist. An empty node that
// meets it restarts, because a running NATS server cannot rename its cluster.
func serveAcrossRescue(ctx context.Context, cfg serveConfig, log *slog.Logger, out io.Writer) error {
	if cluster := cfg.natsCluster(); cluster != nil {
		standIn, err := natsd.StandIn(ctx, natsd.Config{Name: cfg.node, Dir: site.Node{Data: cfg.data}.NATSDir(), Cluster: cluster, Log: log.With("part", "nats")})
		if err != nil && !errors.Is(err, context.Canceled) {
			return err
		} else if err != nil {
			return nil // stopped during startup
		}
		if standIn != nil {
			defer standIn.Stop()
			log.Warn("this node was rescued, and runs alone: to grow, start the other nodes of --cluster-join with empty folders and new names, then restart this one")
			cfg.cluster.listen, cfg.cluster.join, cfg.durability = "", nil, durabilitySync
		}
	}
	for {
		err := serve(ctx, cfg, log, out)
		if !errors.Is(err, natsd.ErrNewEra) {
			return err
		}
		log.Info("the site was rescued: this empty node starts again to join it")
	}
}

// natsCluster returns the cluster configuration of the embedded server. The data folder must have been examined.
func (p *process) natsCluster() *natsd.Cluster {
	cluster := p.cfg.natsCluster()
	if cluster != nil {
		cluster.Joined = p.evidence.Founded()
	}
	return cluster
}
