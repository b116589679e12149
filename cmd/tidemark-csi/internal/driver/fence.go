package driver

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/volume"
)

// Nodes tells which nodes of a Kubernetes cluster run no pods any more.
type Nodes interface {
	NodeIsGone(ctx context.Context, name string) (bool, error)
}

// Fence takes volumes from the gateways of nodes that are deleted or out of service.
type Fence struct {
	Nodes Nodes
	// Prefix, followed by a node's name, is the name of that node's gateway. A client with another name keeps its volumes:
	// this cluster knows nothing of it, which must not be mistaken for a deleted node.
	Prefix string
	Log    *slog.Logger
}

// take takes a volume away from the client named holder, provided that the client is the gateway of a Kubernetes node
// that is deleted or out of service. Any other client may still be using the volume, so take then fails with
// [fault.Busy]. The function passed as by does the taking, and is [volume.Site.Evict] or [volume.Site.HandOver].
func (f Fence) take(ctx context.Context, id volume.ID, holder string, by func(context.Context, volume.ID, string) error) error {
	node, ours := strings.CutPrefix(holder, f.Prefix)
	if !ours {
		return fault.New(fault.Busy, "volume %s is in use outside this cluster, by client %q", id, holder)
	}
	switch gone, err := f.Nodes.NodeIsGone(ctx, node); {
	case err != nil:
		return fault.New(fault.Busy, "volume %s is in use at node %s, whose state is not known: %w", id, node, err)
	case !gone:
		return fault.New(fault.Busy, "volume %s is in use at node %s: stop its pod there, or if the node is down, taint it as out-of-service", id, node)
	}
	f.Log.Warn("taking a volume from a node that is deleted or out of service", "volume", id, "node", node)
	if err := by(ctx, id, holder); err != nil {
		return fmt.Errorf("take volume %s from node %s: %w", id, node, err)
	}
	return nil
}
