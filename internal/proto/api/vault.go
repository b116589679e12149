package api

import (
	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/rpc"
)

// Requests about the points that a node retains; [Request.At] takes its name. Its replayer answers, whether or not it
// hosts the directory. The subjects are those of a seat, so a key may send them if it may send [PastInfo] and
// [PastClone] to every directory, which no peer's may.
var (
	VaultList  = ofSite[VaultRequest, Vaults]("holder.vaults@*.past.info", rpc.Plain, Repeatable)
	VaultClone = ofSite[VaultCloneRequest, Nothing]("holder.vaults@*.past.clone", rpc.Long)
)

// VaultID names one of the stores in which a site retains the past of a directory.
type VaultID struct {
	Node   string `json:"node"`
	Number uint32 `json:"vault"`
}

// VaultRequest asks for the points of a directory that follow a position in a vault, or for the first ones.
type VaultRequest struct {
	Directory events.DirectoryID `json:"directory"`
	Vault     uint32             `json:"vault,omitempty"`
	After     events.Position    `json:"after,omitzero"`
}

// VaultCloneRequest is a [PastCloneRequest] for a retained point.
type VaultCloneRequest struct {
	PastCloneRequest
	Directory events.DirectoryID `json:"directory"`
	Vault     uint32             `json:"vault"`
}

// Vaults is what one node retains of a directory.
type Vaults struct {
	Points []RetainedPoint `json:"points"` // by vault and position
	More   bool            `json:"more,omitempty"`
	// Errors has the reason for each vault that cannot be read.
	Errors []string `json:"errors,omitempty"`
}

// RetainedPoint is a state of a directory that its replica has kept.
type RetainedPoint struct {
	VaultID
	Position events.Position `json:"position"`
	// Time is when this site had the state, by its own clock. It is missing for a mark that is older than the vault.
	// CompleteUntil is the time of its data, by that clock: it has every change up to then. It is missing if unknown.
	// PrimaryTime is what the primary has written into the journal, which proves nothing.
	CompleteUntil events.Instant `json:"complete_until,omitzero"`
	Time          events.Instant `json:"time,omitzero"`
	PrimaryTime   events.Instant `json:"primary_time"`
	Mark          string         `json:"mark,omitempty"`
	Images        int            `json:"images"`
	Snapshots     int            `json:"snapshots"`
	// Restoring is set if the primary was in the middle of a restore, so that no guest has ever had this state.
	Restoring bool `json:"restoring,omitempty"`
	// LastWith names some of the images and snapshots that the vault's next point, or its present, lacks. LastWithCount
	// counts all of them.
	LastWith      []string `json:"last_with"`
	LastWithCount int      `json:"last_with_count"`
	// ExpiresIn is the running time that it has left. It is null until a later state has superseded the point.
	ExpiresIn *float64 `json:"expires_in_seconds"`
}

// Retention is how a replica's retention fares at the node that hosts it.
type Retention struct {
	// Active is set while the replica has a vault that follows it.
	Active bool `json:"active"`
	// Full is why replication waits for space. Error is any other fault. Unless Active is set, no new points are retained.
	Full  string     `json:"full,omitempty"`
	Error prose.Text `json:"error,omitempty"`
}
