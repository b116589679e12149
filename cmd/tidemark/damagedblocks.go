package main

import (
	"context"

	"github.com/nats-io/nats.go"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

// damagedBlocks queries each embedded NATS server. It skips an external server, whose users may lack the permission.
func (s *Client) damagedBlocks(ctx context.Context, conn *nats.Conn) []api.DamagedBlocks {
	if s.logInfo(ctx).Sync == "" {
		return nil
	}
	all, _ := rpc.CallEach[api.DamagedBlocks](ctx, conn, api.LogDamaged, api.Nothing{}) // earlier releases do not answer
	return all
}

func damagedBlockWarnings(all []api.DamagedBlocks) (found []overview.Warning) {
	for _, node := range all {
		for _, folder := range node.Folders {
			found = append(found, overview.Warning{Rank: overview.Grave, Attention: overview.Attention{
				What: node.Node, Message: "blocks of the NATS store were damaged, and were copied to " + folder,
				Do: "check that node's disk, then remove the folder",
			}})
		}
	}
	return found
}
