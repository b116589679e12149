package api

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests that the policy service answers.
const (
	SiteInfo         = "tidemark.api.site.info"         // Nothing -> Site
	PoolCreate       = "tidemark.api.pool.create"       // Pool -> Pool
	PoolList         = "tidemark.api.pool.list"         // Nothing -> []Pool
	PoolRemove       = "tidemark.api.pool.remove"       // Pool -> Nothing
	DirectoryCreate  = "tidemark.api.directory.create"  // DirectoryName -> Directory
	DirectoryClone   = "tidemark.api.directory.clone"   // Clone -> Directory
	DirectoryResolve = "tidemark.api.directory.resolve" // DirectoryName -> Directory
	DirectoryList    = "tidemark.api.directory.list"    // PoolFilter -> []Directory
	DirectoryRemove  = "tidemark.api.directory.remove"  // Removal -> Nothing
	MirrorEnable     = "tidemark.api.mirror.enable"     // Pool -> Pool
	MirrorDisable    = "tidemark.api.mirror.disable"    // Pool -> Pool
	MirrorAdd        = "tidemark.api.mirror.add"        // Track -> Directory
	MirrorRemove     = "tidemark.api.mirror.remove"     // Removal -> Nothing
	MirrorPromote    = "tidemark.api.mirror.promote"    // Promote -> Directory
	MirrorDemote     = "tidemark.api.mirror.demote"     // DirectoryName -> Directory
	MirrorResync     = "tidemark.api.mirror.resync"     // Resync -> Directory
	MirrorPeers      = "tidemark.api.mirror.peers"      // DirectoryName -> []PeerCopy
	MirrorSet        = "tidemark.api.mirror.set"        // MirrorSettings -> Directory
	MirrorDiscard    = "tidemark.api.mirror.discard"    // Discard -> Directory
	MirrorPlacement  = "tidemark.api.mirror.placement"  // PlacementSettings -> Placement
	PeerToken        = "tidemark.api.peer.token"        // PeerTokenRequest -> PeerTokenReply
	PeerImport       = "tidemark.api.peer.import"       // PeerImportRequest -> Peer
	PeerJoin         = "tidemark.api.peer.join"         // JoinRequest -> JoinReply; asked by the other site
	PeerList         = "tidemark.api.peer.list"         // Pool -> []Peer
	PeerRemove       = "tidemark.api.peer.remove"       // PeerRemoveRequest -> Nothing
)

// Requests of a pool's peers to the policy service. The pool stands in the subject too, so
// that a peer can be let ask for the pools that it shares and for no other.
const (
	sharedResolve = "resolve" // DirectoryName -> Directory
	sharedList    = "list"    // PoolFilter -> []Directory
	sharedGreet   = "greet"   // Greeting -> GreetingReply
	sharedLeave   = "leave"   // Leave -> Nothing
)

func shared(pool, request string) string { return "tidemark.api.shared." + pool + "." + request }

// SharedResolve is where a peer asks for a directory of a pool: [DirectoryResolve].
func SharedResolve(pool string) string { return shared(events.Token(pool), sharedResolve) }

// ResolveAt asks a peer for its copy of a directory, which is named as it is here.
func ResolveAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, name events.DirectoryName) (Directory, error) {
	there := peer.There(name)
	return rpc.Call[Directory](ctx, nc, SharedResolve(there.Pool), there)
}

// SharedList is where a peer asks for the directories of a pool: [DirectoryList].
func SharedList(pool string) string { return shared(events.Token(pool), sharedList) }

// SharedGreet is where a peer tells where it is reached now.
func SharedGreet(pool string) string { return shared(events.Token(pool), sharedGreet) }

// SharedLeave is where a site says that it is no peer of a pool any more.
func SharedLeave(pool string) string { return shared(events.Token(pool), sharedLeave) }

// Where the policy service listens for the requests of peers of all pools.
const (
	SharedResolves = "tidemark.api.shared.*." + sharedResolve
	SharedLists    = "tidemark.api.shared.*." + sharedList
	SharedGreets   = "tidemark.api.shared.*." + sharedGreet
	SharedLeaves   = "tidemark.api.shared.*." + sharedLeave
)

// Requests matches every request.
const Requests = "tidemark.api.>"

// PolicySubjects matches what the policy service answers.
func PolicySubjects() []string {
	return []string{
		"tidemark.api.site.*", "tidemark.api.pool.*", "tidemark.api.directory.*",
		"tidemark.api.mirror.*", "tidemark.api.peer.*", SharedResolves, SharedLists, SharedGreets, SharedLeaves,
	}
}

// Nothing is an empty request or reply.
type Nothing struct{}

// Site describes the site and its nodes.
type Site struct {
	Name      string     `json:"name"`
	UUID      string     `json:"uuid"`
	Number    uint16     `json:"number"`
	Instances []Instance `json:"instances"`
	// Silent are those that fell silent and were not heard since; Since is when that was.
	Silent []Instance `json:"silent,omitempty"`
	// NoQuorum is set while the site's log has none: this is what one node knew last.
	NoQuorum bool `json:"no_quorum,omitempty"`
}

// Instance is a service of a node that is alive.
type Instance struct {
	Node        string         `json:"node"`
	Service     string         `json:"service"`
	Incarnation string         `json:"incarnation"`
	Since       events.Instant `json:"since"`
	// FailureTimeout is that of [events.Traits].
	FailureTimeout events.FailureTimeout `json:"failure_timeout,omitempty"` // nanoseconds
}

// Pool is a named set of directories.
type Pool struct {
	Pool        string `json:"pool"`
	Mirroring   bool   `json:"mirroring"`
	Directories int    `json:"directories"`
	Peers       int    `json:"peers"`
}

// PoolFilter selects one pool, or all of them when empty.
type PoolFilter struct {
	Pool string `json:"pool"`
}

// Directory is a directory as the map knows it.
type Directory struct {
	ID    events.DirectoryID `json:"id"`
	Pool  string             `json:"pool"`
	Path  string             `json:"path"`
	Name  string             `json:"name"` // POOL/DIR
	Role  events.Role        `json:"role"` // what this site's copy is
	Node  string             `json:"node"` // who holds it, empty while nobody does
	Epoch uint64             `json:"epoch"`
	// State is the map's: stalled, mapping, resolving, mapped, shuffling, unmapping, or fencing
	// while the node that had it is gone and could still say something.
	State string `json:"state"`
	// Reason is why it is stalled.
	Reason string `json:"reason,omitempty"`
	// MappedTo is the node that the map names, whether it holds the directory or not; empty
	// while none was ever chosen. InstanceID is that node's incarnation: of a directory that
	// is stalled, or on its way to its first node, it is empty.
	MappedTo   string `json:"mapped_to"`
	InstanceID string `json:"instance_id"`
	// LastShuffled is when the map named that node; zero while there is no InstanceID.
	LastShuffled UnixTime `json:"last_shuffled"`
	// Promoting is set while the site is about to own the directory: it asks its peers
	// for their consent, or has it and takes the directory over.
	Promoting bool `json:"promoting,omitempty"`
	// Error is the last failed acquire or release of the directory, if the next one
	// has not succeeded yet.
	Error string `json:"error,omitempty"`
	Following
	// WhenAway is set for a directory that is synchronous while it is primary here.
	WhenAway events.WhenAway `json:"when_away,omitempty"`
	// OldCopies are those that nodes kept when the directory left them.
	OldCopies []OldCopy `json:"old_copies,omitempty"`
	// ClonedFrom is the moment that a clone began with, and DrillSince when it was made, if that was of a replica.
	ClonedFrom *events.Source `json:"cloned_from,omitempty"`
	DrillSince events.Instant `json:"drill_since,omitzero"`
	// Cluster is set where it was said which copies the directory is to have. Peers are not told.
	Cluster *Cluster `json:"cluster,omitempty"`
	// NoQuorum is that of [Site].
	NoQuorum bool `json:"no_quorum,omitempty"`
}

// Clone asks for a new directory that begins as a moment of another one. The reply does not wait until it is
// built: then it is mapped, or has an error.
type Clone struct {
	events.DirectoryName
	Source events.DirectoryID `json:"source"`
	At     Reached            `json:"at"` // see [PastFind]
}

// Removal asks for a directory to be removed. It must hold no images, unless it is a drill.
type Removal struct {
	events.DirectoryName
	// Force removes any clone with all that it holds.
	Force bool `json:"force,omitempty"`
	// AbandonUndelivered goes on although a soft master may have writes to deliver. It alone counts for [MirrorRemove].
	AbandonUndelivered bool `json:"abandon_undelivered,omitempty"`
}

// OldCopy is a copy of a directory at a node that does not hold it any more.
type OldCopy struct {
	Node  string `json:"node"`
	Lives bool   `json:"lives"` // the node does
	// Bytes are about what it takes, as its node told last; zero: it never did.
	Bytes uint64 `json:"bytes"`
	// Since is when the map named the node that the directory is at now.
	Since UnixTime `json:"since"`
	// Needed says why it is not to be deleted now; empty: its node may be asked.
	Needed string `json:"needed,omitempty"`
}

// Discard asks for a node's old copy of a directory to be deleted.
type Discard struct {
	events.DirectoryName
	Node string `json:"node"`
}

// UnixTime is a time in seconds since 1970; in JSON, zero is null.
type UnixTime float64

// MarshalJSON implements [json.Marshaler].
func (t UnixTime) MarshalJSON() ([]byte, error) {
	if t == 0 {
		return []byte("null"), nil
	}
	return strconv.AppendFloat(nil, float64(t), 'f', 3, 64), nil
}

// Following is how this site's copy of a directory follows while it is a replica. Zero
// is no delay, any lag, no bound.
type Following struct {
	Delay     float64 `json:"delay_seconds"`
	TargetRPO float64 `json:"target_rpo_seconds"`
	Limit     uint64  `json:"limit"` // bytes per second, of a first sync or resync
	// Paused: it stands still. AutoResync: it is resynced by itself when its source has cut off what it needs.
	Paused     bool `json:"paused"`
	AutoResync bool `json:"auto_resync"`
	// KeepRemoved is how long images that were removed at the primary can be restored here.
	KeepRemoved float64 `json:"keep_removed_seconds"`
}

// Promote asks for a directory to become primary here.
type Promote struct {
	events.DirectoryName
	Force bool `json:"force"`
}

// PeerCopy is what another site of the pool says of its copy of a directory.
type PeerCopy struct {
	Site string      `json:"site"`
	URL  string      `json:"url,omitempty"` // where its NATS is reached
	Role events.Role `json:"role"`          // empty: it has no copy, or cannot be asked
	// RemotePool is the pool's name there, if that is another.
	RemotePool string `json:"remote_pool,omitempty"`
	// Other: it is another directory of the name, and has nothing to do with the one here.
	Other bool `json:"other,omitempty"`
	// Promoting is set while it is about to own the directory.
	Promoting bool `json:"promoting"`
	// Position is how far its journal of the directory reaches; of a replica only.
	Position events.Mark `json:"position"`
	// Error is why it cannot be asked, or cannot say how far its journal reaches.
	Error string `json:"error,omitempty"`
}

// Track asks for a peer's directory to be followed.
type Track struct {
	events.DirectoryName
	// From is the site whose directory is meant where several have one of the name; empty: there is
	// only one.
	From string `json:"from,omitempty"`
}

// Resync asks for what this site's copy has, and the primary has not, to be given up.
type Resync struct {
	events.DirectoryName
	// KeepRefused: it is kept beside, as a conflict image.
	KeepRefused bool `json:"keep_refused"`
	// From is the site whose directory is followed from now on, though it may be another one of the
	// name; empty: the same as before.
	From string `json:"from,omitempty"`
}

// SettingMax is the largest delay and target RPO of a directory.
const SettingMax = 365 * 24 * time.Hour

// MirrorSettings changes how this site's copy of a directory follows. What is nil stays
// as it is; at least one is given.
type MirrorSettings struct {
	events.DirectoryName
	Delay     *time.Duration `json:"delay,omitempty"`      // nanoseconds, 0 to [SettingMax]
	TargetRPO *time.Duration `json:"target_rpo,omitempty"` // nanoseconds, 0 to [SettingMax]
	Limit     *uint64        `json:"limit,omitempty"`      // bytes per second, 0 is no bound

	Paused      *bool          `json:"paused,omitempty"`
	AutoResync  *bool          `json:"auto_resync,omitempty"`
	KeepRemoved *time.Duration `json:"keep_removed,omitempty"` // nanoseconds, 0 to [SettingMax]
}

// PlacementSettings changes how the site spreads replicas over its nodes. What is nil stays
// as it is; with nothing set, it only asks.
type PlacementSettings struct {
	Throttle *time.Duration  `json:"throttle,omitempty"` // nanoseconds, at most [SettingMax]; 0 is none
	By       *events.Balance `json:"by,omitempty"`
	// FirstSyncs is how many first syncs and resyncs may be under way in the site at a time, 1 to [FirstSyncsMax].
	FirstSyncs *int `json:"first_syncs,omitempty"`
}

// FirstSyncsMax is the largest bound of first syncs: as good as none.
const FirstSyncsMax = 100_000

// Placement is how the site spreads replicas over its nodes.
type Placement struct {
	Throttle float64        `json:"throttle_seconds"` // 0 is none
	By       events.Balance `json:"by"`
	// FirstSyncs is how many first syncs and resyncs may be under way in the site at a time; 0 from the
	// first release, which has no bound.
	FirstSyncs int `json:"first_syncs"`
}

// InLine is what a holder says, where errors are told, of a copy that waits until others are copied; the next
// one has place 1.
func InLine(place int) string {
	return fmt.Sprintf("waits for its turn to be copied: place %d in the line", place)
}
