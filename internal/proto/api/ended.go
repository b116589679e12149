package api

import (
	"context"
	"slices"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/rpc"
)

// MirrorKeep records that an operator keeps the copy of an ended replica.
var MirrorKeep = ofSite[events.DirectoryName, Directory]("mirror.keep", rpc.Taken, V05)

// RemovedMax is how many histories [SharedFilter].Removed may name, so that the reply fits into one message.
const RemovedMax = 256

// RemovedAt asks a peer which of some histories their primaries have removed. An earlier release knows of none.
func RemovedAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, histories ...string) (all []SharedDirectory, _ error) {
	for some := range slices.Chunk(histories, RemovedMax) {
		got, err := SharedList.At(peer.PoolThere()).Call(ctx, ToSite(nc), SharedFilter{Pool: peer.PoolThere(), Removed: some})
		if err != nil && !rpc.IsUnknownField(err) {
			return nil, err
		}
		all = append(all, got...)
	}
	return slices.DeleteFunc(all, func(d SharedDirectory) bool { return d.Ended == nil || events.CheckName(d.Ended.Site) != nil }), nil
}

// Order says how another site's directory relates to the unrelated one of the same name here. Empty means unknown.
type Order string

// The orders.
const (
	Older Order = "older" // it was removed here before the one here was made
	Newer Order = "newer" // the reverse
)

// OrderOf orders two namesakes by the removals that their sites have recorded. Clocks could be wrong, so it uses none.
func OrderOf(here, there SharedDirectory) Order {
	switch older, newer := slices.Contains(here.RemovedHistories, there.History), slices.Contains(there.RemovedHistories, here.History); {
	case older == newer:
		return ""
	case older:
		return Older
	}
	return Newer
}

// RecreatedAt returns a site that has removed a primary's directory and created a new one of its name, or "".
func (r Replication) RecreatedAt() string {
	site, _ := lists.Find(r.Namesakes, func(site string) bool { return r.NamesakeOrder[site] == Newer })
	return site
}
