package main

import (
	"context"
	"fmt"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// serverWarnings reports the cluster's NATS servers that run but do not vote or catch up, and the stores that they have
// moved away.
func (s *Client) serverWarnings(ctx context.Context) []overview.Warning {
	if !s.InEmbeddedCluster() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeouts.Details)
	defer cancel()
	all, _ := rpc.Call[api.Servers](ctx, s.bus.Conn(), api.ServerList, api.ServerListRequest{Troubles: true}) // an unresponsive node is reported separately
	return troubleWarnings(all.Troubles)
}

func troubleWarnings(troubles []api.ServerTrouble) (found []overview.Warning) {
	for _, t := range troubles {
		warn := func(rank overview.Rank, message, do string) {
			found = append(found, overview.Warning{Rank: rank, Attention: overview.Attention{What: t.Node, Message: message, Do: do}})
		}
		if t.Withheld != "" {
			warn(overview.Broken, "its NATS server does not vote: "+t.Withheld, "start the other nodes: it then copies their streams")
		}
		if t.Stuck > 0 {
			warn(overview.Broken, fmt.Sprintf("its NATS server is lagging and does not catch up (Raft groups: %d), so the loss of another node can stop the site", t.Stuck),
				"check its disk and its log; if the disk works and all other nodes run, stop it, move nats/jetstream out of its data folder, and start it")
		}
		for _, folder := range t.Diverged {
			warn(overview.Broken, "the site went on from a node with an older data folder, and may have lost what was acknowledged after that was copied; this node's NATS store of that time is in "+folder,
				"check the images and settings that changed then, and the conflict images that status lists; then delete that folder")
		}
		for _, folder := range t.Older {
			warn(overview.Noted, "it started from an older data folder, and has moved that NATS store to "+folder, "delete that folder when `tidemark cluster nodes` shows the node current")
		}
	}
	return found
}
