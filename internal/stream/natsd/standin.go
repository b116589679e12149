package natsd

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// arrivalTime is how long a rescued node waits at its start for the nodes onto which it could grow.
const arrivalTime = 5 * time.Second

// StandIn lets a rescued node run alone although its configuration names a cluster. It answers at the cluster's
// address with a server without JetStream, from which lost nodes learn that they are refused, and empty ones which
// era to join. It returns nil if the folder is not that of a rescued node, or if the node is to grow because all
// other nodes are waiting.
func StandIn(ctx context.Context, cfg Config) (*Server, error) {
	if alone, err := rescuedAlone(cfg.Dir); err != nil || !alone {
		return nil, err
	}
	note, err := readRescue(cfg.Dir)
	if err != nil {
		return nil, err
	}
	if grownSince(cfg, note.Era) {
		return nil, fault.New(fault.Fenced, "%s is an older copy, from before node %s grew into a cluster again, and would run as a second site: "+
			"to join the other nodes, start with an empty --data; if they are lost for good, remove %s", filepath.Dir(cfg.Dir), cfg.Name, cfg.Cluster.Witness)
	}
	cluster := *cfg.Cluster
	cluster.era = note.Era
	cfg.Cluster, cfg.Listen, cfg.Auth, cfg.scouting = &cluster, privateAddress, true, true
	s, err := runRouted(ctx, cfg)
	if err != nil {
		return nil, err
	}
	l, err := connectLocal(s)
	if err == nil {
		err = l.answer(func() offer { return offersStore }) // so that the empty nodes create no site of their own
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
	if note, err := readRescue(dir); err != nil || note.Pending != "" {
		return err == nil, err
	}
	if node, err := Rescued(dir); err != nil || node == "" {
		return false, err
	}
	growing, err := exists(filepath.Join(dir, growthFile))
	return !growing, err
}

// othersArrive reports whether all listed nodes answer, in this node's era, within arrivalTime.
func othersArrive(ctx context.Context, cfg Config) (bool, error) {
	for until := time.Now().Add(arrivalTime); ; wait.Sleep(ctx, growthRest) {
		neighbours, err := cfg.Cluster.neighbours(ctx, cfg.Name)
		if err != nil {
			return false, err
		}
		if !slices.ContainsFunc(neighbours, func(n neighbour) bool { return n.trouble != "" }) {
			return true, nil
		}
		if time.Now().After(until) {
			return false, nil
		}
	}
}
