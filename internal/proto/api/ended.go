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
var MirrorKeep = ofSite[events.DirectoryName, Directory]("mirror.keep", rpc.Taken)

// RemovedMax is how many histories [SharedFilter].Removed may name, so that the reply fits into one message.
const RemovedMax = 256

// RemovedAt asks a peer which directories it knows to have been removed by their primaries. Each of the histories
// identifies one directory to ask about.
func RemovedAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, histories ...string) ([]SharedDirectory, error) {
	return Removals(ctx, ToSite(nc), SharedFilter{Pool: peer.PoolThere(), Removed: histories})
}

// Removals asks a site which of the directories in f.Removed, identified by their histories, were removed by their
// primaries. It splits a long list into several requests, and drops invalid replies.
func Removals(ctx context.Context, site Target, f SharedFilter) (all []SharedDirectory, _ error) {
	for chunk := range slices.Chunk(f.Removed, RemovedMax) {
		f.Removed = chunk
		got, err := SharedList.At(f.Pool).Call(ctx, site, f)
		if err != nil {
			return nil, err
		}
		all = append(all, got...)
	}
	invalid := func(d SharedDirectory) bool { return d.Ended == nil || events.CheckName(d.Ended.Site) != nil }
	return slices.DeleteFunc(all, invalid), nil
}

// RemovalAmong returns the record that a replaced primary's directory was removed since the fail-over r, or nil.
// history identifies the directory. removals are the records of one other site, and hasCopy says whether that site has
// a copy of the directory again. A record may be left from before this fail-over if the site has a copy again, or if
// the directory was not removed by the successor r.By. Such a record counts only if it is not older than the fail-over.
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

// WholeSide describes a site's copy of a directory for the comparison with its namesake. The two have no common
// history, so the result counts all data of the copy. host reaches that copy, site is the name of its site, and caller
// is the UUID of the site that asks.
func WholeSide(ctx context.Context, host Target, site, caller string) (SplitSide, error) {
	return wholeSide(ctx, host, site, HistoryRequest{Site: caller, Below: 1, Changed: true})
}

// WholeSideAfter refreshes scanned, an earlier result of [WholeSide], without making the host scan all its objects
// again. The number of objects and the times of the writes need that scan, so they are taken from scanned. If the
// journal has advanced since then, the time of its last entry serves as an upper bound for the last write.
func WholeSideAfter(ctx context.Context, host Target, caller string, scanned SplitSide) (SplitSide, error) {
	// Below: 1 leaves the list of tags out of the reply.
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

// wholeSide describes all of a site's copy of a directory as one side of a comparison with its namesake. It combines
// the host's status with the host's answer to r. If r.Since is [AfterAll], the host does not scan its objects, and the
// time of the journal's end stands in for that of the last write.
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
	if status.Contents != nil { // the journal also counts overwritten data, so the size of the images is an upper bound
		side.Bytes = min(side.Bytes, status.Contents.Size)
	}
	if stored := status.Scrub; stored != nil { // the journal misses clones and parcels, so the stored bytes are a lower bound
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

// OrderOf returns whether the namesake there is older or newer than the directory here, or "" if that is unknown. A
// directory is the older if the other site has recorded its removal, and not the other way round. OrderOf does not
// compare times, because the sites' clocks could be wrong.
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
