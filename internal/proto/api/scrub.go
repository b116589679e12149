package api

import (
	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// ScrubStart makes a directory's host scrub all copies at its site, or joins the scrub that an earlier request has
// started. The concluded job has the result.
var ScrubStart = OfHost[ScrubRequest, Job]("scrub.start", rpc.Plain)

// ScrubRequest starts a scrub.
type ScrubRequest struct {
	// Bandwidth is how many bytes each copy may read per second; 0: no limit. Nil leaves a running scrub's as it is.
	Bandwidth *uint64 `json:"bandwidth,omitempty"`
	// Trust makes the request begin a new scrub, which settles differences.
	Trust *ScrubTrust `json:"trust,omitempty"`
}

// ScrubTrust is an operator's choice of the copy that is right where the copies differ without a majority.
type ScrubTrust struct {
	Copy string `json:"copy"` // a node of this site, or a peer
	// Image limits it to the bytes from First to Last of an image or snapshot, as the result of a scrub names them.
	Image string `json:"image,omitempty"`
	First uint64 `json:"first,omitempty"`
	Last  uint64 `json:"last,omitempty"`
}

// Covers reports whether the operator's choice of a trusted copy applies to any byte in a range of an image. t is nil
// if the operator has made no choice.
func (t *ScrubTrust) Covers(image string, offset, length uint64) bool {
	if t == nil {
		return false
	}
	if t.Image == "" { // the choice is for all images
		return true
	}
	overlaps := offset <= t.Last && t.First < offset+length
	return t.Image == image && overlaps
}

// ScrubCounts are the figures of a scrub.
type ScrubCounts struct {
	CheckedBytes   uint64 `json:"checked_bytes"`
	RepairedBlocks uint64 `json:"repaired_blocks"`
	// The following are what the scrub has left: bad blocks without a good copy, unproven blocks, and blocks in which
	// copies differ without a majority.
	DamagedBlocks   uint64 `json:"damaged_blocks"`
	UnprovenBlocks  uint64 `json:"unproven_blocks"`
	DifferingBlocks uint64 `json:"differing_blocks"`
}

// ScrubResult is the result of a scrub. Its counts are sums over the copies, except that a differing block counts once.
type ScrubResult struct {
	ScrubCounts
	Ended  events.Instant `json:"ended"`
	Copies []ScrubbedCopy `json:"copies"` // the owner's first
}

// NotScrubbed returns the names of the copies that the scrub has not read to their end.
func (r *ScrubResult) NotScrubbed() (names []string) {
	for _, c := range r.Copies {
		if c.NotScrubbed != "" {
			names = append(names, c.Name())
		}
	}
	return names
}

// ScrubbedCopy is what a scrub has found in one copy.
type ScrubbedCopy struct {
	Node  string `json:"node"`
	Local bool   `json:"local,omitempty"` // it is the store of the local images
	// NotScrubbed is why the copy was not read to its end, or empty.
	NotScrubbed string `json:"not_scrubbed,omitempty"`
	ScrubCounts
	// Damaged and Differing describe the first ranges of such blocks.
	Damaged   []string `json:"damaged,omitempty"`
	Differing []string `json:"differing,omitempty"`
	// NotComparedWith names the copies, also at other sites, that the comparison needed and could not ask.
	NotComparedWith []string `json:"not_compared_with,omitempty"`
}

// Name returns the copy's name for messages.
func (c ScrubbedCopy) Name() string {
	if c.Local {
		return c.Node + " (local images)"
	}
	return c.Node
}

// ScrubStatus says how much of a directory is proven at its host, and how its scrubs have gone.
type ScrubStatus struct {
	// ProvenBytes and UnprovenBytes are all stored bytes. ProvisionalBytes are those of the unproven ones that have a
	// checksum, but that no comparison with the other copies has confirmed yet.
	ProvenBytes      uint64 `json:"proven_bytes"`
	UnprovenBytes    uint64 `json:"unproven_bytes"`
	ProvisionalBytes uint64 `json:"provisional_bytes"`
	// Last is the result of the last completed scrub, or nil.
	Last *ScrubResult `json:"last"`
	// Corrected is when a repair has last replaced bytes that the host's copy had served. It is zero during a scrub, whose
	// repairs may be incomplete.
	Corrected events.Instant `json:"corrected,omitzero"`
	// Next is when the next automatic scrub is due. It is zero if they are off.
	Next events.Instant `json:"next"`
	// Overdue is set if no scrub has completed for much longer than the pool's interval.
	Overdue bool `json:"overdue"`
	// Differences are those with other sites that no comparison has ended yet, by the name of the peer.
	Differences []Difference `json:"differences,omitempty"`
}

// Difference is the blocks in which this site's copy differs from a peer's, although neither copy fails its checksums.
type Difference struct {
	Peer   string `json:"peer"` // its name, as [ScrubTrust] takes it
	Blocks uint64 `json:"blocks"`
	Where  string `json:"where"` // the first range
}

// Repaired returns the time of the last repair, or zero. That is s.Corrected, or the end of the last scrub if that
// scrub has repaired blocks and ended later. Replicas and clones ask their sources for this time, because they may have
// copied the bytes from before the repair. s may be nil.
func (s *ScrubStatus) Repaired() events.Instant {
	switch {
	case s == nil:
		return 0
	case s.Last != nil && s.Last.RepairedBlocks > 0:
		return max(s.Corrected, s.Last.Ended)
	}
	return s.Corrected
}
