package main

import (
	"github.com/spf13/pflag"

	"tidemark/internal/natsd"
)

// streamReplicas is how many servers keep each stream under durability quorum.
const streamReplicas = 3

// clusterFlags make a node one of several whose embedded NATS servers form a cluster.
type clusterFlags struct {
	listen string // empty: the server is alone
	join   []string
	zone   string
}

func (c *clusterFlags) register(f *pflag.FlagSet) {
	f.StringVar(&c.listen, "cluster-listen", "", "`address` at which the other nodes reach this one's NATS server")
	f.StringSliceVar(&c.join, "cluster-join", nil, "the --cluster-listen `addresses` of all nodes, this one's too")
	f.StringVar(&c.zone, "zone", "", "what fails together with this node, such as a rack: copies go to different zones")
}

// natsCluster is the cluster of the embedded server; nil if that is alone.
func (cfg *serveConfig) natsCluster() *natsd.Cluster {
	if cfg.cluster.listen == "" {
		return nil
	}
	return &natsd.Cluster{Name: cfg.site, Listen: cfg.cluster.listen, Routes: cfg.cluster.join}
}

// replicas is how many servers keep each stream.
func (cfg *serveConfig) replicas() int {
	if cfg.durability == durabilityQuorum {
		return streamReplicas
	}
	return 1
}
