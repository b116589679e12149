package natsd

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// arrivalTimeout is how long a rescued node waits at its start for the nodes onto which it could grow.
const arrivalTimeout = 5 * time.Second

// StandIn lets a rescued node run alone although its configuration names a cluster. It runs a server without JetStream
// at the cluster's address, from which lost nodes find that they are refused, and empty nodes which era to join. It
// returns nil if the folder is not that of a rescued node, or if the node should grow because all other nodes are
// waiting.
func StandIn(ctx context.Context, cfg Config) (*Server, error) {
	if alone, err := rescuedAlone(cfg.Dir); err != nil || !alone {
		return nil, err
	}
	record, err := readRescue(cfg.Dir)
	if err != nil {
		return nil, err
	}
	if grownSince(cfg, record.Era) {
		return nil, fault.New(fault.Fenced, "%s is an older copy, from before node %s grew into a cluster again, and would run as a second site: "+
			"to join the other nodes, start with an empty --data; if they are lost for good, remove %s", filepath.Dir(cfg.Dir), cfg.Name, cfg.Cluster.Witness)
	}
	cluster := *cfg.Cluster
	cluster.era = record.Era
	cfg.Cluster, cfg.Listen, cfg.Auth, cfg.noJetStream = &cluster, privateAddress, true, true
	s, err := runRouted(ctx, cfg)
	if err != nil {
		return nil, err
	}
	l, err := connectLocal(s)
	if err == nil {
		err = l.serveOffers(func() offer { return offersStore }) // so that the empty nodes create no site of their own
	}
	grows := false
	if err == nil {
		grows, err = othersArrive(ctx, cfg)
	}
	if err != nil || grows {
		s.Stop()
		return nil, err
	}
	return s, nil
}

// rescuedAlone reports whether a store was rescued, and has not begun to grow since.
func rescuedAlone(dir string) (bool, error) {
	if record, err := readRescue(dir); err != nil || record.Pending != "" {
		return err == nil, err
	}
	if node, err := Rescued(dir); err != nil || node == "" {
		return false, err
	}
	growing, err := exists(filepath.Join(dir, growthFile))
	return !growing, err
}

// othersArrive reports whether all listed nodes answer, in this node's era, within arrivalTimeout.
func othersArrive(ctx context.Context, cfg Config) (bool, error) {
	for until := time.Now().Add(arrivalTimeout); ; wait.Sleep(ctx, growthRetryDelay) {
		neighbours, err := cfg.Cluster.neighbours(ctx, cfg.Name)
		if err != nil {
			return false, err
		}
		if !slices.ContainsFunc(neighbours, func(n neighbour) bool { return n.problem != "" }) {
			return true, nil
		}
		if time.Now().After(until) {
			return false, nil
		}
	}
}
