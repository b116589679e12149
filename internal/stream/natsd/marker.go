package natsd

import (
	"path/filepath"

	"tidemark/internal/base/fault"
)

// clusteredFile is in the [Config].Dir of a store that a clustered server has used.
const clusteredFile = "clustered"

// Clustered reports whether a server's folder ([Config].Dir) has been used in a cluster.
func Clustered(dir string) (bool, error) { return exists(filepath.Join(dir, clusteredFile)) }

// markClustered durably records that a store belongs to a clustered server.
func markClustered(cfg Config) error {
	if marked, err := Clustered(cfg.Dir); marked || err != nil {
		return err
	}
	return writeDurably(cfg, clusteredFile, nil)
}

// refuseClustered keeps a single server from a member's folder: it would not open the replicated streams, and the other
// members would lack its writes.
func refuseClustered(dir string) error {
	clustered, err := Clustered(dir)
	if clustered {
		return fault.New(fault.Usage, "%s is the store of a node of a cluster, and cannot be used alone: start it with its --cluster-listen and --cluster-join; "+
			"if most nodes are lost for good, see `tidemark cluster rescue --help`", dir)
	}
	return err
}
