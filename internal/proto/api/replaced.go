package api

import (
	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// StateReplaced is the [Status.State] of a replaced primary.
const StateReplaced = "replaced"

// MirrorOverrule makes a replaced primary take writes again, or an outdated one admit new guests, by a forced promotion.
// It is answered when the promotion begins. The status shows its end.
var MirrorOverrule = OfHost[Nothing, Nothing]("mirror.overrule", rpc.Taken, PrimaryOnly)

// MirrorEmpty empties a replica that needs a resync, so that a first sync fills it. It is for a disk without room for
// two copies. The sender must have checked that the primary is whole. It is answered before the copy is empty.
var MirrorEmpty = OfHost[EmptyRequest, Nothing]("mirror.empty", rpc.Taken)

// EmptyRequest names the copy to empty, so that a late request spares its successor.
type EmptyRequest struct {
	End events.Position `json:"end"`
}

// Replacement describes a primary that a forced fail-over has replaced. It refuses writes, and follows no site.
type Replacement struct {
	Site string `json:"site"` // of the replaced primary
	// URL is the address of that site, and Pool the pool's name there if it differs. Only the other site sets them.
	URL  string `json:"url,omitempty"`
	Pool string `json:"remote_pool,omitempty"`
	// By is the site that was promoted, Tag that promotion, and At its time by that site's clock. While that site is silent,
	// a replaced primary gives as By a site that has taken over since.
	By  string         `json:"by"`
	Tag events.Tag     `json:"tag"`
	At  events.Instant `json:"at"`
	// Silent is set at a replaced primary while the site By does not answer, or is no peer.
	Silent bool `json:"silent,omitempty"`
	// Followed is set at a replaced primary if the site By follows it again, and no peer has another history. There is
	// then nothing to fail back from.
	Followed bool `json:"followed,omitempty"`
	// Removed is set at a replaced primary if a site that answers has recorded the removal of the directory, and none is
	// its primary.
	Removed *events.DirectoryEnd `json:"removed,omitempty"`
	// MoreAt is set with Silent if another site answers, and its replica has changes that the replaced primary lacks.
	MoreAt *PeerAddress `json:"more_at,omitempty"`
	// Sides compares the two histories. It is nil until the other site has answered this process.
	Sides *Split `json:"sides,omitempty"`
}

// PeerAddress is what a command needs to address a pool at another site.
type PeerAddress struct {
	Site string `json:"site"`
	URL  string `json:"url,omitempty"`
	Pool string `json:"remote_pool,omitempty"` // if its name differs there
}

// PromotedOver describes the forced promotion with which another site's history left this one.
type PromotedOver struct {
	At events.Instant `json:"at"` // by the clock of the promoted site
	// LastWrite is when an image last changed here, by this site's clock. It is zero if that is not known, or if the other
	// site has that change.
	LastWrite events.Instant `json:"last_write,omitempty"`
	// WrittenAfter says whether an image changed here after the promotion.
	WrittenAfter Written `json:"written_after"`
}

// Written says whether images were written to.
type Written string

// The answers.
const (
	WrittenNo  Written = "no"
	WrittenYes Written = "yes"
	// WrittenUnknown means that the journal no longer has the last write, or that the answer depends on which clock is right.
	WrittenUnknown Written = "unknown"
)

// Sides returns the comparison of the two sites' histories in a split brain, or at a replaced primary. It returns nil
// if there is no comparison.
func (s *Status) Sides() *Split {
	if s.Replaced != nil {
		return s.Replaced.Sides
	}
	return s.Split
}

// ReplacedBy returns the site that is known to have replaced a primary, whether that has given way or is outdated. It
// returns "" if there is none.
func (s *Status) ReplacedBy() string {
	if s.Replaced != nil {
		return s.Replaced.By
	}
	return s.OutdatedBy
}
