package api

import "tidemark/events"

// ReplicaState is how a primary sees one of its replicas.
type ReplicaState string

// The states of a replica at its primary.
const (
	ReplicaFollowing    ReplicaState = "following"
	ReplicaBehind       ReplicaState = "behind"       // by more than is allowed
	ReplicaSyncing      ReplicaState = "syncing"      // its first sync or resync has not ended
	ReplicaAwaited      ReplicaState = "awaited"      // the primary has just opened the directory
	ReplicaUnheard      ReplicaState = "unheard"      // it is down, cut off or paused
	ReplicaDisconnected ReplicaState = "disconnected" // the journal no longer retains entries for it
)

// ReplicaStates lists the states, the best first.
func ReplicaStates() []ReplicaState {
	return []ReplicaState{ReplicaFollowing, ReplicaBehind, ReplicaSyncing, ReplicaAwaited, ReplicaUnheard, ReplicaDisconnected}
}

// Replica is the best copy of a directory that one site has, as the primary sees it.
type Replica struct {
	Site  string       `json:"site"`
	State ReplicaState `json:"state"`
	// SameSite is set for a second copy at the primary's site, which cannot take over.
	SameSite bool `json:"same_site,omitempty"`
	// NeverSeen is set if its silence is counted from when the primary opened the directory, and may be longer.
	NeverHeard bool `json:"never_heard,omitempty"`
	// Lag counts up to the replica's last checkpoint: it may have received more.
	Lag
}

// Replication is a primary's view of its replicas.
type Replication struct {
	// Mirrored is set if the pool is mirrored, so that the directory should have a replica. It is never set for a drill.
	Mirrored bool      `json:"mirrored,omitempty"`
	Replicas []Replica `json:"replicas,omitempty"` // by site
	// Synchronous is nil unless flushes are to wait for another site.
	Synchronous *Synchrony `json:"synchronous,omitempty"`
}

// Missing reports whether the directory should have a replica and has none.
func (r Replication) Missing() bool { return r.Mirrored && len(r.Replicas) == 0 }

// Outage is why a replica cannot follow: a site is silent.
type Outage struct {
	// Site is the primary, or a site on the way to it; empty if it is not known.
	Site  string         `json:"site"`
	Since events.Instant `json:"since"`
	Cause string         `json:"cause,omitempty"` // of the last attempt to reach it
	// Relay is set if Site is seen only through this other site, which may itself have stopped following.
	Relay string `json:"relay,omitempty"`
}

// Session is a connection of an NBD client to an image.
type Session struct {
	Image  string `json:"image"`
	Client string `json:"client"` // its address, or the name of a gateway
	// Gateway is set for a gateway or a program, which waits for the next owner.
	Gateway bool `json:"gateway,omitempty"`
}
