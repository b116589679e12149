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
func RemovedAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, histories ...string) ([]SharedDirectory, error) {
	return Removals(ctx, ToSite(nc), SharedFilter{Pool: peer.PoolThere(), Removed: histories})
}

// Removals is [RemovedAt] for any site, and for a filter with any number of histories.
func Removals(ctx context.Context, site Target, f SharedFilter) (all []SharedDirectory, _ error) {
	for chunk := range slices.Chunk(f.Removed, RemovedMax) {
		f.Removed = chunk
		got, err := SharedList.At(f.Pool).Call(ctx, site, f)
		if err != nil && !rpc.IsUnknownField(err) {
			return nil, err
		}
		all = append(all, got...)
	}
	invalid := func(d SharedDirectory) bool { return d.Ended == nil || events.CheckName(d.Ended.Site) != nil }
	return slices.DeleteFunc(all, invalid), nil
}

// RemovalAmong returns the removal of the replaced primary's history among those that a site has recorded, or nil. A record
// may be from an earlier outage if that site has a copy again, or if another site has made it. Then the times decide.
func (r *Replacement) RemovalAmong(removals []SharedDirectory, history string, hasCopy bool) *events.DirectoryEnd {
	found, _ := lists.Find(removals, func(d SharedDirectory) bool {
		if d.History != history {
			return false
		}
		surelyThisOutage := !hasCopy && d.Ended.Site == r.By
		return surelyThisOutage || d.Ended.At >= r.At
	})
	return found.Ended
}

// Namesake compares a directory with the unrelated one of the same name at another site.
type Namesake struct {
	PeerAddress
	Ours   SplitSide `json:"ours"`
	Theirs SplitSide `json:"theirs"`
}

// WholeSide describes a site's copy as one side of a [Namesake], in which all its data differ. caller is as in
// [HistoryRequest].Site.
func WholeSide(ctx context.Context, host Target, site, caller string) (SplitSide, error) {
	return wholeSide(ctx, host, site, HistoryRequest{Site: caller, Below: 1, Changed: true})
}

// WholeSideAfter is [WholeSide] without the host's scan of all its objects. It takes what only a scan finds from scanned, an
// earlier result. If the history has gone on since, the time of the last write is only a bound.
func WholeSideAfter(ctx context.Context, host Target, caller string, scanned SplitSide) (SplitSide, error) {
	side, err := wholeSide(ctx, host, scanned.Site, HistoryRequest{Site: caller, Below: 1, Changed: true, Since: AfterAll})
	bound := side.Writes
	side.Objects = scanned.Objects
	side.Writes = scanned.Writes
	if side.End != scanned.End {
		side.Writes.Until = bound.Until
		side.Writes.UntilIsBound = true
	}
	return side, err
}

// wholeSide builds a side from the host's status and from its answer to a request for its history.
func wholeSide(ctx context.Context, host Target, site string, r HistoryRequest) (SplitSide, error) {
	status, err := DirectoryStatus.Call(ctx, host, Nothing{})
	if err != nil {
		return SplitSide{}, err
	}
	h, err := HistoryRead.Call(ctx, host, r)
	if r.Since == AfterAll {
		h.Writes.Until = h.End.Time
	}
	side := SplitSide{
		Site: site, Primary: status.Role == events.Master, Replaced: status.Replaced != nil, Tags: []SplitTag{},
		End: h.End.Position, Entries: h.End.Entries, Bytes: h.End.Bytes, Objects: h.Objects, Writes: h.Writes,
		Users: h.Users, UsersKnown: h.UsersKnown || status.Replaced != nil,
	}
	if status.Contents != nil { // the journal also counts what was overwritten
		side.Bytes = min(side.Bytes, status.Contents.Size)
	}
	if stored := status.Scrub; stored != nil { // the journal does not count what came as a clone or a parcel
		side.Bytes = max(side.Bytes, stored.ProvenBytes+stored.UnprovenBytes)
	}
	return side, err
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
	thereIsOlder := slices.Contains(here.RemovedHistories, there.History)
	hereIsOlder := slices.Contains(there.RemovedHistories, here.History)
	switch {
	case thereIsOlder == hereIsOlder:
		return ""
	case thereIsOlder:
		return Older
	}
	return Newer
}

// RecreatedAt returns a site that has removed a primary's directory and created a new one of its name, or "".
func (r Replication) RecreatedAt() string {
	site, _ := lists.Find(r.Namesakes, func(site string) bool { return r.NamesakeOrder[site] == Newer })
	return site
}
