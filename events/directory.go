package events

import "time"

// Role is the role of a node's copy of a directory.
type Role string

// The roles, after HAMMER2's PFS types.
const (
	// Master in the owner's seat is a primary, which accepts writes. In a standby's seat it votes and can take over.
	Master Role = "master"
	// Slave only follows a journal. In the owner's seat it is a replica of another site.
	Slave Role = "slave"
	// SoftSlave is a slave that serves reads however far it lags.
	SoftSlave Role = "soft_slave"
	// SoftMaster is a soft slave that also accepts writes, with or without a quorum. The owner validates those writes
	// later.
	SoftMaster Role = "soft_master"
)

// Soft reports whether the role is SoftSlave or SoftMaster. Such a copy is additional to the masters and slaves, and an
// operator chooses its node.
func (r Role) Soft() bool { return r == SoftSlave || r == SoftMaster }

// DirectoryCreated records that a directory was created, with this site as its primary.
type DirectoryCreated struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Path      string      `json:"path"`
	At        Instant     `json:"at"`
	// ClonedFrom is the origin of the directory's initial content, or nil if it starts empty.
	ClonedFrom *Source `json:"cloned_from,omitempty"`
	// DefaultMasters is the pool's default at the time, or zero for one master. It takes effect by a [ClusterConfigured].
	DefaultMasters int `json:"default_masters,omitempty"`
	// MirrorDefaults are the defaults that were set at the time for the paths that contain the directory, or nil. They
	// take effect through a [DirectoryConfigured].
	MirrorDefaults *MirrorDefaults `json:"mirror_defaults,omitempty"`
}

// Source is the origin of a cloned directory: a point in time of another directory of the same site.
type Source struct {
	Directory DirectoryID `json:"directory"`
	Name      string      `json:"name"` // POOL/DIR
	Position  Position    `json:"position"`
	Time      Instant     `json:"time"` // of the position
	// Node hosted that directory at the time. The clone shares its files, so it is built there.
	Node string `json:"node"`
	// Drill is set when that directory was a replica, and with Plan: the clone rehearses a fail-over.
	Drill bool `json:"drill,omitempty"`
	// Vault is set if the point in time is one that Node has retained. It is the number of the vault there.
	Vault uint32 `json:"vault,omitempty"`
	// Image is set if the clone starts with one image, made from a snapshot. Position is then zero, which no history
	// reaches.
	Image *SourceImage `json:"image,omitempty"`
	// Plan is set if the drill of that recovery plan has made the clone, and may remove it.
	Plan string `json:"plan,omitempty"`
}

// SourceImage is the only image that a cloned directory starts with.
type SourceImage struct {
	Name     string            `json:"name"`
	Metadata map[string]string `json:"metadata,omitempty"`
	// From names the snapshot for people, as POOL/DIR/IMAGE@SNAPSHOT. The UUIDs find it even after a rename.
	From         string `json:"from"`
	ImageUUID    string `json:"image_uuid"`
	SnapshotUUID string `json:"snapshot_uuid"`
}

// DirectoryTracked records that this site follows the directory of the same name at a peer.
type DirectoryTracked struct {
	Directory DirectoryID `json:"directory"` // its id at this site
	Pool      string      `json:"pool"`
	Path      string      `json:"path"`
	// History identifies the directory to follow, by its id at the site that created it. Other directories of the same
	// name are unrelated. If it is empty, the first one found is followed.
	History string  `json:"history,omitempty"`
	At      Instant `json:"at"`
	// DefaultMasters and MirrorDefaults are as in [DirectoryCreated].
	DefaultMasters int             `json:"default_masters,omitempty"`
	MirrorDefaults *MirrorDefaults `json:"mirror_defaults,omitempty"`
}

// DirectoryRemoved records that a directory is to be removed at this site: its node releases it, and then deletes its
// copy. The copies of other sites are not affected.
type DirectoryRemoved struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	// IfEmpty removes the directory only if it contains no images when it is released.
	IfEmpty bool    `json:"if_empty,omitempty"`
	At      Instant `json:"at"`
	// Ended is set for a replica whose primary has removed the directory. Its name is then not excluded from a tree.
	Ended *DirectoryEnd `json:"ended,omitempty"`
}

// RemovalRefused records that a directory is not removed after all. Operation is the release that was refused.
type RemovalRefused struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Operation string      `json:"operation"`
	Code      string      `json:"code"`
	Message   string      `json:"message"`
	At        Instant     `json:"at"`
}

// DirectoryMapped records which node has the owner's seat of a directory, and in which role. Node is empty if the seat
// is vacant. Epoch increases with each mapping of the directory, and is never reused.
type DirectoryMapped struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Node      string      `json:"node"`
	Role      Role        `json:"role"`
	Epoch     uint64      `json:"epoch"`
	At        Instant     `json:"at"`
	// TakeOver is set if the ownership of a directory with standbys moves to another node.
	TakeOver *TakeOver `json:"take_over,omitempty"`
	// Replaces is, in a [CopyMapped], the node whose copy is dropped once this one is healthy.
	Replaces string `json:"replaces,omitempty"`
}

// DirectoryFenced records that a dead instance can no longer publish for a directory that it may have hosted in Epoch:
// [PositionsFenced] is stored in POSITIONS. The directory's next host is mapped with a higher epoch.
type DirectoryFenced struct {
	Directory   DirectoryID `json:"directory"`
	Pool        string      `json:"pool"`
	Node        string      `json:"node"`
	Service     string      `json:"service"`
	Incarnation string      `json:"incarnation"`
	Epoch       uint64      `json:"epoch"`
	At          Instant     `json:"at"`
}

// PromotionProposed records that this site is about to own a directory and is requesting the consent of the pool's
// other sites, which must not promote it meanwhile. It is followed by [PromotionRequested] or [PromotionWithdrawn], or
// it expires.
type PromotionProposed struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	At        Instant     `json:"at"`
}

// PromotionWithdrawn records that a proposed promotion does not take place.
type PromotionWithdrawn struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	At        Instant     `json:"at"`
}

// PromotionRequested records an operator's request to make this site the primary of a directory.
type PromotionRequested struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Force     bool        `json:"force"`
	At        Instant     `json:"at"`
	// Replace requests [ClaimNote.Replaces] for a forced promotion.
	Replace bool `json:"replace,omitempty"`
}

// DemotionRequested records an operator's request that this site stop being the primary of a directory.
type DemotionRequested struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	At        Instant     `json:"at"`
}

// RoleChangeRefused records that a promotion or demotion was refused and will not be retried. Operation is the acquire
// or release that was refused.
type RoleChangeRefused struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Role      Role        `json:"role"` // the role that the directory keeps
	Operation string      `json:"operation"`
	Code      string      `json:"code"`
	Message   string      `json:"message"`
	At        Instant     `json:"at"`
}

// DirectoryConfigured records how this site follows a directory. It contains all such settings, so only the newest one
// of a directory applies. It has an effect while the directory is a replica.
type DirectoryConfigured struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	// Delay is the age that an entry must reach before it is applied here. Zero applies it at once.
	Delay time.Duration `json:"delay"` // nanoseconds
	// TargetRPO is the lag above which an alarm is raised. Zero allows any lag.
	TargetRPO time.Duration `json:"target_rpo"` // nanoseconds
	// SyncRate limits the transfer of the journal and of syncs, in bytes per second. Zero is no limit.
	SyncRate uint64 `json:"sync_rate"`
	// Paused stops replication. The copy is retained.
	Paused bool `json:"paused,omitempty"`
	// AutoResync resyncs a copy automatically when its source no longer has the entries that it needs, provided that the
	// copy has no changes of its own.
	AutoResync bool `json:"auto_resync,omitempty"`
	// KeepRemoved is how long an image that was removed at the primary can be restored here. Zero disables this.
	KeepRemoved time.Duration `json:"keep_removed,omitempty"` // nanoseconds
	// Retain is how long the replica keeps its own past. Only a negative value discards what it has kept: zero may come
	// from a stream that was rebuilt, or from a fact that an earlier release has stored.
	Retain time.Duration `json:"retain,omitempty"` // nanoseconds
	// Removed is set, with Paused, for a replica that was removed while its primary could not be reached. Its copy is
	// kept.
	Removed bool    `json:"removed,omitempty"`
	At      Instant `json:"at"`
	// Ended is set for a replica whose primary has removed the directory. It follows no source. A demotion clears it.
	Ended *DirectoryEnd `json:"ended,omitempty"`
}

// ResyncRequested records that an operator gives up the changes that this site's copy has and the primary lacks. Number
// counts the requests of a directory from 1.
type ResyncRequested struct {
	Directory   DirectoryID `json:"directory"`
	Pool        string      `json:"pool"`
	Number      uint64      `json:"number"`
	KeepRefused bool        `json:"keep_refused"` // save those changes as a conflict image
	// History, if set, identifies another directory of the same name, which is followed from then on.
	History string  `json:"history,omitempty"`
	At      Instant `json:"at"`
}

// DirectoryForgotten records that the removal of a directory is complete: no node hosts it, and its name is free again.
type DirectoryForgotten struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	At        Instant     `json:"at"`
}

func directorySubject(pool string, id DirectoryID, what string) string {
	return "tidemark.directory." + Token(pool) + "." + Token(string(id)) + "." + what
}

func (*DirectoryCreated) Kind() string    { return "directory_created" }
func (*DirectoryTracked) Kind() string    { return "directory_tracked" }
func (*DirectoryRemoved) Kind() string    { return "directory_removed" }
func (*DirectoryMapped) Kind() string     { return "directory_mapped" }
func (*DirectoryFenced) Kind() string     { return "directory_fenced" }
func (*PromotionProposed) Kind() string   { return "promotion_proposed" }
func (*PromotionWithdrawn) Kind() string  { return "promotion_withdrawn" }
func (*PromotionRequested) Kind() string  { return "promotion_requested" }
func (*DemotionRequested) Kind() string   { return "demotion_requested" }
func (*RemovalRefused) Kind() string      { return "removal_refused" }
func (*RoleChangeRefused) Kind() string   { return "role_change_refused" }
func (*DirectoryConfigured) Kind() string { return "directory_configured" }
func (*ResyncRequested) Kind() string     { return "resync_requested" }
func (*DirectoryForgotten) Kind() string  { return "directory_forgotten" }

func (f *DirectoryCreated) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *DirectoryTracked) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *DirectoryRemoved) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *RemovalRefused) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *DirectoryMapped) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *DirectoryFenced) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *PromotionProposed) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *PromotionWithdrawn) Subject() string {
	return directorySubject(f.Pool, f.Directory, f.Kind())
}

func (f *PromotionRequested) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *DemotionRequested) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *RoleChangeRefused) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *DirectoryConfigured) Subject() string {
	return directorySubject(f.Pool, f.Directory, f.Kind())
}

func (f *ResyncRequested) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *DirectoryForgotten) Subject() string {
	return directorySubject(f.Pool, f.Directory, f.Kind())
}

// TreeTracked records that this site follows every directory that a peer has at or below a path, including those that
// are created later.
type TreeTracked struct {
	Pool string `json:"pool"`
	Path string `json:"path"` // "/" is the whole pool
	// Peer is the UUID of the site whose directories are followed. Empty means any peer of the pool.
	Peer string  `json:"peer,omitempty"`
	At   Instant `json:"at"`
}

// TreeDropped records that new directories below a path are no longer followed automatically.
type TreeDropped struct {
	Pool string  `json:"pool"`
	Path string  `json:"path"`
	At   Instant `json:"at"`
}

// Kind and Subject implement [Fact].

func (*TreeTracked) Kind() string { return "tree_tracked" }
func (*TreeDropped) Kind() string { return "tree_dropped" }

func (f *TreeTracked) Subject() string { return directorySubject(f.Pool, "tree", f.Kind()) }
func (f *TreeDropped) Subject() string { return directorySubject(f.Pool, "tree", f.Kind()) }

// JournalConfigured records the settings of a directory's journal at this site. It contains all such settings, so only
// the newest one of a directory applies. It has an effect while the directory is primary here.
type JournalConfigured struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	JournalSettings
	At Instant `json:"at"`
}

// JournalSettings are the settings of one directory's journal. Zero means the default that the owner's node was started
// with. A negative value turns a setting off, where that is possible.
type JournalSettings struct {
	// LimitBytes is the largest size of the journal.
	LimitBytes int64 `json:"limit_bytes,omitempty"`
	// LagBytes and LagAge are how far a replica may lag before the journal stops retaining entries for it. If they are
	// off, there is no limit.
	LagBytes int64         `json:"lag_bytes,omitempty"`
	LagAge   time.Duration `json:"lag_age,omitempty"` // nanoseconds
	// FlushBytes is the size at which a message is closed. FlushAge is how long a message may be delayed to collect
	// entries; it is published earlier once it has FlushEntries entries.
	FlushBytes   int64         `json:"flush_bytes,omitempty"`
	FlushEntries int64         `json:"flush_entries,omitempty"`
	FlushAge     time.Duration `json:"flush_age,omitempty"` // nanoseconds
	// WritethroughUntilFlush, if positive, disables that delay until a client has flushed for the first time.
	WritethroughUntilFlush int `json:"writethrough_until_flush,omitempty"`
	// NeverDisconnect has, as its keys, the UUIDs of the sites for which the journal retains entries however far they lag.
	NeverDisconnect map[string]string `json:"never_disconnect,omitempty"`
	// Synchronous is set if a flush is answered only once its data is safe in a replica at another site.
	Synchronous WhenAway `json:"synchronous,omitempty"`
}

// JournalsConfiguredSubject matches the settings of all directories' journals.
const JournalsConfiguredSubject = "tidemark.directory.*.*.journal_configured"

// Kind and Subject implement [Fact].

func (*JournalConfigured) Kind() string { return "journal_configured" }

func (f *JournalConfigured) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

// WhenAway is how the flushes of a synchronous directory behave while no other site confirms them. It is empty for a
// directory that is not synchronous.
type WhenAway string

// The behaviours of flushes without a confirmation.
const (
	AwayWait    WhenAway = "wait"    // they are not answered
	AwayDegrade WhenAway = "degrade" // they are answered once they are safe at this site
)

// Lifecycle events of a synchronous directory, published by its primary. For the two that begin a condition, Detail is
// the reason.
const (
	SynchronousWaiting  Lifecycle = "synchronous_waiting" // flushes wait for another site
	SynchronousResumed  Lifecycle = "synchronous_resumed"
	SynchronousDegraded Lifecycle = "synchronous_degraded" // flushes are answered without another site
	SynchronousRestored Lifecycle = "synchronous_restored"
)
