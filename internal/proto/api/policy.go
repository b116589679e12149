package api

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

// Requests that the policy service serves.
var (
	SiteInfo         = ofSite[Nothing, Site]("site.info", rpc.Query, Repeatable|Monitor|Driver)
	PoolCreate       = ofSite[Pool, Pool]("pool.create", rpc.Taken)
	PoolSet          = ofSite[PoolSettings, PoolSetReply]("pool.set", rpc.Taken)
	PoolList         = ofSite[Nothing, []Pool]("pool.list", rpc.Query, Repeatable|Monitor)
	PoolRemove       = ofSite[Pool, Nothing]("pool.remove", rpc.Taken)
	DirectoryCreate  = ofSite[events.DirectoryName, Directory]("directory.create", rpc.Taken, Driver)
	DirectoryClone   = ofSite[Clone, Directory]("directory.clone", rpc.Taken)
	DirectoryResolve = ofSite[events.DirectoryName, Directory]("directory.resolve", rpc.Plain, Repeatable|Monitor|Gateway)
	DirectoryList    = ofSite[PoolFilter, []Directory]("directory.list", rpc.Query, Repeatable|Monitor|Gateway)
	DirectoryRemove  = ofSite[Removal, Nothing]("directory.remove", rpc.Taken, Driver)
	MirrorEnable     = ofSite[Pool, Pool]("mirror.enable", rpc.Taken)
	MirrorDisable    = ofSite[Pool, Pool]("mirror.disable", rpc.Taken)
	MirrorAdd        = ofSite[Track, Directory]("mirror.add", rpc.Taken)
	MirrorRemove     = ofSite[Removal, Nothing]("mirror.remove", rpc.Taken)
	MirrorPromote    = ofSite[Promote, Directory]("mirror.promote", rpc.Taken)
	MirrorDemote     = ofSite[events.DirectoryName, Directory]("mirror.demote", rpc.Taken)
	MirrorResync     = ofSite[Resync, Directory]("mirror.resync", rpc.Taken)
	MirrorPeers      = ofSite[events.DirectoryName, []PeerCopy]("mirror.peers", rpc.Query, Repeatable|Monitor)
	MirrorSet        = ofSite[MirrorSettings, Directory]("mirror.set", rpc.Taken)
	MirrorDiscard    = ofSite[Discard, Directory]("mirror.discard", rpc.Taken)
	MirrorPlacement  = ofSite[PlacementSettings, Placement]("mirror.placement", rpc.Taken)
	PeerToken        = ofSite[PeerTokenRequest, PeerTokenReply]("peer.token", rpc.Taken)
	PeerImport       = ofSite[PeerImportRequest, Peer]("peer.import", rpc.Taken)
	PeerJoin         = ofSite[JoinRequest, JoinReply]("peer.join", rpc.Plain) // sent by the other site
	PeerList         = ofSite[Pool, []Peer]("peer.list", rpc.Query, Repeatable|Monitor)
	PeerRemove       = ofSite[PeerRemoveRequest, Nothing]("peer.remove", rpc.Taken)
)

// Requests of a pool's peers to the policy service. The pool is also part of the subject, so that a peer's permissions
// can be limited to the pools that it shares.
var (
	SharedResolve = ofSite[events.DirectoryName, Directory]("shared.*.resolve", rpc.Plain, Repeatable)
	SharedList    = ofSite[SharedFilter, []SharedDirectory]("shared.*.list", rpc.Plain, Repeatable)
	SharedHello   = ofSite[Signed, HelloReply]("shared.*.greet", rpc.Plain) // a [Hello]: the peer's current address
	SharedLeave   = ofSite[Signed, Nothing]("shared.*.leave", rpc.Plain)    // a [Leave]: the site is no longer a peer
)

// ResolveAt asks a peer for its copy of a directory. name is the directory's name at this site.
func ResolveAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, name events.DirectoryName) (Directory, error) {
	there := peer.There(name)
	return SharedResolve.At(there.Pool).Call(ctx, ToSite(nc), there)
}

// Requests matches every request.
const Requests = prefix + ">"

const prefix = "tidemark.api."

// PolicySubjects returns the wildcards of all requests that the policy service serves.
func PolicySubjects() []string {
	return []string{
		"tidemark.api.site.*", "tidemark.api.pool.*", "tidemark.api.directory.*",
		"tidemark.api.mirror.*", "tidemark.api.peer.*", SharedResolve.Name, SharedList.Name, SharedHello.Name, SharedLeave.Name,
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
	// Level is the lowest protocol level among the live nodes and the policy service that answers.
	Level events.Level `json:"level,omitempty"`
	// Now is the time on the clock of the node that answers.
	Now events.Instant `json:"now,omitempty"`
	// Silent are the instances that fell silent and have not returned. Their Since is when they fell silent.
	Silent []Instance `json:"silent,omitempty"`
	// NoQuorum is set while the site's streams have no quorum. The reply is then one node's last known state.
	NoQuorum bool `json:"no_quorum,omitempty"`
	// Endpoint is how other hosts reach the site.
	Endpoint Endpoint `json:"endpoint,omitzero"`
	// FullStreams are the control streams that fill up, because policy cannot compact them.
	FullStreams []FullStream `json:"full_streams,omitempty"`
	// Drills are those of the recovery plans, by name.
	Drills []PlanDrills `json:"drills,omitempty"`
	// Transitions has the directories that were added or removed a moment ago, unless that has failed.
	Transitions map[events.DirectoryID]Transition `json:"transitions,omitempty"`
	// Excluded are the directories and trees that an operator has left out of a followed tree, sorted.
	Excluded []string `json:"excluded,omitempty"`
}

// Transition is the beginning or the end of a directory at a site.
type Transition string

// The transitions.
const (
	BeingAdded   Transition = "adding" // created, cloned, or added as a replica
	BeingRemoved Transition = "removing"
)

// FullStream is a control stream that is more than half full, with the error that keeps policy from compacting it.
type FullStream struct {
	Stream   string `json:"stream"`
	Bytes    uint64 `json:"bytes"`
	MaxBytes uint64 `json:"max_bytes"` // without what policy has added
	Code     string `json:"code"`
	Reason   string `json:"reason"`
}

// Endpoint is what another host needs, besides a key, to connect to a site's NATS.
type Endpoint struct {
	URL  string `json:"url"`            // of all nodes, with commas
	Auth bool   `json:"auth,omitempty"` // it requires a key
	// Authority is the certificate, in PEM, of the site's own authority. It is empty without `serve --listen`, and with
	// a certificate of the operator's.
	Authority string `json:"authority,omitempty"`
}

// Instance is a service of a node that is alive.
type Instance struct {
	Node        string         `json:"node"`
	Service     string         `json:"service"`
	Incarnation string         `json:"incarnation"`
	Since       events.Instant `json:"since"`
	// FailureTimeout is as in [events.Traits].
	FailureTimeout events.FailureTimeout `json:"failure_timeout,omitempty"` // nanoseconds
}

// Pool is a named set of directories. It is also a request, so a field that the previous release lacks must be
// omitted when it is not set.
type Pool struct {
	Pool        string `json:"pool"`
	Mirroring   bool   `json:"mirroring"`
	Directories int    `json:"directories"`
	Peers       int    `json:"peers"`
	// Masters is the default number of masters of new directories. ScrubEvery is the time between two scrubs of a copy,
	// where zero means never.
	Masters    int      `json:"masters,omitempty"`
	ScrubEvery *float64 `json:"scrub_every_seconds,omitempty"`
}

// PoolSettings changes the settings of a pool at this site. Nil fields stay unchanged.
type PoolSettings struct {
	Pool       string         `json:"pool"`
	Masters    *int           `json:"masters,omitempty"`
	ScrubEvery *time.Duration `json:"scrub_every,omitempty"` // nanoseconds, [ScrubEveryMin] to [SettingMax]; 0 is never
}

// ScrubEveryMin is the shortest time between two scrubs that a pool can be given.
const ScrubEveryMin = time.Second

// PoolSetReply has the settings in force, and warnings for the operator.
type PoolSetReply struct {
	Pool
	Warnings []prose.Text `json:"warnings,omitempty"`
}

// PoolFilter selects one pool, or all of them when empty.
type PoolFilter struct {
	Pool string `json:"pool"`
	// Removed makes [DirectoryList] return the removed replicas whose copies are kept.
	Removed bool `json:"removed,omitempty"`
}

// Directory is a directory's entry in policy's map, which assigns directories to nodes.
type Directory struct {
	ID    events.DirectoryID `json:"id"`
	Pool  string             `json:"pool"`
	Path  string             `json:"path"`
	Name  string             `json:"name"` // POOL/DIR
	Role  events.Role        `json:"role"` // of this site's copy
	Node  string             `json:"node"` // its host, or empty
	Epoch uint64             `json:"epoch"`
	// State is the state of the mapping: stalled, mapping, resolving, mapped, shuffling, unmapping or fencing. It is
	// fencing while the directory's former node is gone but could still publish.
	State string `json:"state"`
	// Reason is why it is stalled.
	Reason string `json:"reason,omitempty"`
	// MappedTo is the node that the map names, whether or not it hosts the directory. It is empty until a node is chosen.
	// InstanceID is that node's incarnation. It is empty while the directory is stalled or on its way to its first node.
	MappedTo   string `json:"mapped_to"`
	InstanceID string `json:"instance_id"`
	// LastShuffled is when the map named that node; zero while there is no InstanceID.
	LastShuffled UnixTime `json:"last_shuffled"`
	// Promoting is set while the site is about to own the directory: it is requesting its peers' consent, or has it and is
	// taking over.
	Promoting bool `json:"promoting,omitempty"`
	// Error is the last failed acquire or release of the directory, if the next one
	// has not succeeded yet.
	Error prose.Text `json:"error,omitempty"`
	Following
	// WhenAway is set for a directory that is synchronous while it is primary here.
	WhenAway events.WhenAway `json:"when_away,omitempty"`
	// OldCopies are the copies that nodes retained when the directory left them.
	OldCopies []OldCopy `json:"old_copies,omitempty"`
	// ClonedFrom is the point in time at which a clone began. DrillSince is when it was made, if it is the clone of a
	// replica.
	ClonedFrom *events.Source `json:"cloned_from,omitempty"`
	DrillSince events.Instant `json:"drill_since,omitzero"`
	// Cluster is set if the directory's copies were configured. It is not sent to peers.
	Cluster *Cluster `json:"cluster,omitempty"`
	// SingleMaster is as in [Cluster]. It is not sent to peers.
	SingleMaster bool `json:"single_master,omitempty"`
	// Ended is set for a replica whose primary has removed the directory.
	Ended *events.DirectoryEnd `json:"ended,omitempty"`
	// RemovedHistories identify the directories of this name that the site knows to be removed, or is removing. Only
	// [SharedResolve] sends them.
	RemovedHistories []string `json:"removed_histories,omitempty"`
	// NoQuorum is as in [Site].
	NoQuorum bool `json:"no_quorum,omitempty"`
	// Diagnosis is that of Error.
	Diagnosis *hints.Diagnosis `json:"diagnosis,omitempty"`
}

// Clone asks for a new directory that begins at a point in time of another. The reply does not wait for the clone to be
// built. Once built, it is mapped or has an error.
type Clone struct {
	events.DirectoryName
	Source events.DirectoryID `json:"source"`
	At     ResolvedPoint      `json:"at"` // see [PastFind]
	// Vault is set if At is a retained point.
	Vault VaultID `json:"vault,omitzero"`
}

// Removal asks for a directory to be removed. It must contain no images, unless it is a drill (the clone of a replica).
type Removal struct {
	events.DirectoryName
	// Force removes any clone with all its content. With [MirrorRemove] it deletes a copy that would be kept, or is.
	Force bool `json:"force,omitempty"`
	// AbandonUndelivered proceeds even if a soft master may have writes to deliver.
	AbandonUndelivered bool `json:"abandon_undelivered,omitempty"`
	// Ended makes [MirrorRemove] refuse a replica that has not ended.
	Ended bool `json:"ended,omitempty"`
}

// OldCopy is a copy of a directory at a node that no longer hosts it.
type OldCopy struct {
	Node  string `json:"node"`
	Alive bool   `json:"lives"` // the node is alive
	// Bytes is its approximate size as last reported by its node, or zero if never reported.
	Bytes uint64 `json:"bytes"`
	// Since is when the map named the node that the directory is at now.
	Since UnixTime `json:"since"`
	// Needed is why the copy must not be deleted now. If Needed is empty, the node may be asked to delete the copy.
	Needed prose.Text `json:"needed,omitempty"`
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

// Following has the settings that apply while this site's copy of a directory is a replica. Zero means no delay, no
// target and no limit.
type Following struct {
	Delay     float64 `json:"delay_seconds"`
	TargetRPO float64 `json:"target_rpo_seconds"`
	Limit     uint64  `json:"limit"` // bytes per second, of the journal and of syncs
	// Paused stops following. AutoResync resyncs automatically when the source has trimmed entries that the copy needs.
	Paused     bool `json:"paused"`
	AutoResync bool `json:"auto_resync"`
	// KeepRemoved is how long images that were removed at the primary can be restored here.
	KeepRemoved float64 `json:"keep_removed_seconds"`
	// Retain is how long the replica keeps its own past, whatever the primary does.
	Retain float64 `json:"retain_seconds,omitempty"`
}

// Promote asks for a directory to become primary here.
type Promote struct {
	events.DirectoryName
	Force bool `json:"force"`
	// Replace makes a forced promotion record the primary that it replaces.
	Replace bool `json:"replace,omitempty"`
}

// PeerCopy is another site's report of its copy of a directory.
type PeerCopy struct {
	Site string      `json:"site"`
	URL  string      `json:"url,omitempty"` // where its NATS is reached
	Role events.Role `json:"role"`          // empty: it has no copy, or is unreachable
	// RemotePool is the pool's name there, if that differs.
	RemotePool string `json:"remote_pool,omitempty"`
	// Other is set if it is an unrelated directory of the same name.
	Other bool `json:"other,omitempty"`
	// Drill is set if it is the clone of a replica.
	Drill bool `json:"drill,omitempty"`
	// Promoting is set while it is about to own the directory.
	Promoting bool `json:"promoting"`
	// Replaced is set if it is a replaced primary, which takes no writes.
	Replaced bool `json:"replaced,omitempty"`
	// Unserved is set if the site answers, but none of its nodes has the copy open.
	Unserved bool `json:"unserved,omitempty"`
	// Position is how far that site's journal of the directory reaches. It is set only for a replica or a replaced primary.
	Position events.Mark `json:"position"`
	// Error is why the site is unreachable, or cannot report its position.
	Error prose.Text `json:"error,omitempty"`
}

// IsPrimary reports whether the site has answered that it is the directory's primary.
func (p PeerCopy) IsPrimary() bool { return p.Role == events.Master && !p.Other }

// TakesWrites reports whether the site is primary, and is not known to be replaced.
func (p PeerCopy) TakesWrites() bool { return p.IsPrimary() && !p.Replaced }

// IsPassive reports whether the site has a replica, or a replaced primary.
func (p PeerCopy) IsPassive() bool { return p.Role == events.Slave || p.Replaced }

// Track asks for a peer's directory to be followed.
type Track struct {
	events.DirectoryName
	// From selects the site if several have a directory of that name. It is empty if only one has.
	From string `json:"from,omitempty"`
}

// Resync asks for this site's copy to discard the changes that the primary does not have.
type Resync struct {
	events.DirectoryName
	// KeepRefused preserves those changes as conflict images.
	KeepRefused bool `json:"keep_refused"`
	// From is the site to follow from now on, even if its directory is a different one of that name. Empty keeps the
	// source.
	From string `json:"from,omitempty"`
}

// SettingMax is the largest delay and target RPO of a directory.
const SettingMax = 365 * 24 * time.Hour

// MirrorSettings changes how this site's copy of a directory follows. Nil fields stay unchanged, and at least one must
// be set.
type MirrorSettings struct {
	events.DirectoryName
	Delay     *time.Duration `json:"delay,omitempty"`      // nanoseconds, 0 to [SettingMax]
	TargetRPO *time.Duration `json:"target_rpo,omitempty"` // nanoseconds, 0 to [SettingMax]
	Limit     *uint64        `json:"limit,omitempty"`      // bytes per second, 0 is no bound

	Paused      *bool          `json:"paused,omitempty"`
	AutoResync  *bool          `json:"auto_resync,omitempty"`
	KeepRemoved *time.Duration `json:"keep_removed,omitempty"` // nanoseconds, 0 to [SettingMax]
	Retain      *time.Duration `json:"retain,omitempty"`       // likewise; 0 discards what is retained
}

// PlacementSettings changes how the site spreads replicas over its nodes. Nil fields stay unchanged. With nothing set,
// the request is a query.
type PlacementSettings struct {
	Throttle *time.Duration  `json:"throttle,omitempty"` // nanoseconds, at most [SettingMax]; 0 is none
	By       *events.Balance `json:"by,omitempty"`
	// FirstSyncs is how many first syncs and resyncs may be under way in the site at a time, 1 to [FirstSyncsMax].
	FirstSyncs *int `json:"first_syncs,omitempty"`
}

// FirstSyncsMax is the largest limit on first syncs, and in effect no limit.
const FirstSyncsMax = 100_000

// Placement is how the site spreads replicas over its nodes.
type Placement struct {
	Throttle float64        `json:"throttle_seconds"` // 0 is none
	By       events.Balance `json:"by"`
	// FirstSyncs is how many first syncs and resyncs may run in the site at a time.
	FirstSyncs int `json:"first_syncs"`
}

// QueuedText returns the text that a host reports as the error of a copy that is queued for a sync. Places start at 1.
func QueuedText(place int) string {
	return fmt.Sprintf("waits for its turn to be copied: place %d in the line", place)
}

// Requests about followed trees and about the directories of other sites, served by the policy service.
var (
	MirrorFollow    = ofSite[Track, Tree]("mirror.follow", rpc.Taken) // the path, and what lies below it
	MirrorUnfollow  = ofSite[events.DirectoryName, Tree]("mirror.unfollow", rpc.Taken)
	MirrorAvailable = ofSite[PoolFilter, Available]("mirror.available", rpc.Query, Repeatable|Monitor)
)

// treeSuffix follows a directory's name to denote it and everything below it.
const treeSuffix = "/..."

// TreeName names the tree at a path.
func TreeName(at events.DirectoryName) string {
	return strings.TrimSuffix(at.String(), "/") + treeSuffix
}

// CutTree removes the tree suffix from user input, and reports whether it was there. A directory that is itself named
// "..." is written with a trailing slash.
func CutTree(text string) (at string, tree bool) { return strings.CutSuffix(text, treeSuffix) }

// Tree is a path at and below which this site follows every directory of its peers.
type Tree struct {
	Tree     string `json:"tree"` // POOL/DIR/...
	Followed bool   `json:"followed"`
	// From is the site whose directories are followed; empty: any peer's.
	From string `json:"from,omitempty"`
	// Copies is how many directories of the tree this site follows now.
	Copies int `json:"copies"`
	// Troubled counts the directories that cannot be followed. Silent lists the unreachable sites.
	Troubled int      `json:"troubled"`
	Silent   []string `json:"silent,omitempty"`
}

// Available lists the directories at the other sites of a pool.
type Available struct {
	Directories []AvailableDirectory `json:"directories"`
	Trees       []Tree               `json:"trees"` // that are followed
}

// AvailableDirectory is a directory of another site, or an unreachable site.
type AvailableDirectory struct {
	Directory string `json:"directory"` // POOL/DIR; if empty, Error is why the site's directories are not listed
	Site      string `json:"site"`      // where it is primary; empty: at no reachable site
	Followed  bool   `json:"followed"`  // here
	// Reason is why it is not followed.
	Reason prose.Text `json:"reason,omitempty"`
	// RemovedHere is set if this site leaves it out on purpose.
	RemovedHere bool `json:"removed_here,omitempty"`
	// Followers are the sites that follow it, according to the reachable sites.
	Followers []string `json:"followers"`
	// Tree is the followed tree that contains it.
	Tree  string     `json:"tree,omitempty"`
	Error prose.Text `json:"error,omitempty"`
}

// SharedFilter is a [PoolFilter] with further fields.
type SharedFilter struct {
	Pool string `json:"pool"`
	// Followers requests the followers of each directory.
	Followers bool `json:"followers,omitempty"`
	// Removed asks instead which of the directories with these histories their primaries have removed. The reply has
	// only Pool, Path, History, Ended and Replacing.
	Removed []string `json:"removed,omitempty"`
	// Revived makes Removed include the directories of which the site has a copy in use again.
	Revived bool `json:"revived,omitempty"`
}

// SharedDirectory is a directory as it is described to a peer.
type SharedDirectory struct {
	Directory
	// History distinguishes the directory from others of its name. It is empty if it is unknown or not sent.
	History string `json:"history,omitempty"`
	// Followers are the sites that follow it there. It is nil if it was not requested or not sent.
	Followers []string `json:"followers,omitempty"`
	// Replacing is set for a removed directory whose last promotion there has replaced another primary. It is that claim.
	Replacing *events.Mark `json:"replacing,omitempty"`
}

// SiteState answers the policy service's queries of the same names, from a state that the caller has read itself.
type SiteState interface {
	SiteInfo() Site
	PoolList() []Pool
	PeerList(pool string) ([]Peer, error)
	DirectoryList(pool string, now events.Instant) ([]Directory, error)
}
