package api

import "tidemark/internal/proto/rpc"

// SyncExplain tells a primary why a replica does not follow or keep up. The replica repeats it every few seconds, and
// sends it once more without a hindrance when that has ended.
var SyncExplain = OfHost[Explanation, Nothing]("sync.explain", rpc.Plain)

// Explanation is the body of [SyncExplain].
type Explanation struct {
	Site      string     `json:"site"`              // UUID of the replica's site
	History   string     `json:"history,omitempty"` // as in [Status]
	Hindrance *Hindrance `json:"hindrance,omitempty"`
	// Crowded asks the schedule [GuestWeek] to give way, because the replica's disk is short of space. Release 0.6.0 creates no such schedule.
	Crowded bool `json:"crowded,omitempty"`
}

// Hindrance is why a replica does not follow or keep up. It has no text, so each site words it and builds its commands.
type Hindrance struct {
	Kind HindranceKind `json:"kind"`
	// Bandwidth is the cap or the limit that holds the replica back, in bytes per second.
	Bandwidth uint64 `json:"bandwidth,omitempty"`
	// Source is the site whose cap that is.
	Source string `json:"source,omitempty"`
	// Promotable is the lag of the copy that a fail-over would get, which in a resync is the old one. It is nil without one.
	Promotable *Lag `json:"promotable,omitempty"`
}

// HindranceKind is a kind of cause. A reader takes one that it does not know for [HindranceError].
type HindranceKind string

// The hindrances that a replica tells of.
const (
	HindrancePaused        HindranceKind = "paused"
	HindranceMirroringOff  HindranceKind = "mirroring_off"
	HindranceDiskFull      HindranceKind = "disk_full"
	HindranceRetentionFull HindranceKind = "retention_full"
	HindranceNoQuorum      HindranceKind = "no_quorum"
	HindranceDiverged      HindranceKind = "diverged"
	HindranceDisconnected  HindranceKind = "disconnected"
	HindranceError         HindranceKind = "error"
	HindranceQueued        HindranceKind = "queued" // for a first sync or a resync
	HindranceResync        HindranceKind = "resync"
	HindranceCapped        HindranceKind = "capped"  // by the cap of its peer
	HindranceLimited       HindranceKind = "limited" // by the directory's own limit
	HindranceDelayed       HindranceKind = "delayed"
)

// The hindrances that a primary finds out by asking the site of a silent replica. It may also find [HindranceNoQuorum].
const (
	HindranceUnhosted    HindranceKind = "unhosted"    // the site answers, but no replayer service does
	HindranceUnexplained HindranceKind = "unexplained" // the replica answers, and tells nothing
)

// KnownHindrance is what a primary knows of the replica at a site.
type KnownHindrance struct {
	Site string `json:"site"`
	Hindrance
	// Age is how many seconds ago the primary has learned it.
	Age float64 `json:"age_seconds"`
}
