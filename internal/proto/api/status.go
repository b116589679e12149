package api

import (
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

// DirectorySummary asks policy for the directories that are not properly mapped.
var DirectorySummary = ofSite[Nothing, Summary]("directory.summary", rpc.Query, Repeatable|Monitor)

// Summary lists the directories that are not properly mapped, and only counts the others.
type Summary struct {
	// Unusual are the directories that are not mapped, or whose last acquire or release
	// failed, by name.
	Unusual []Directory `json:"unusual"`
	// Held counts the other directories of each host, by node and service.
	Held []Held `json:"held"`
	// SingleMasters are the sorted names of all directories that have [Directory.SingleMaster] set.
	SingleMasters []string `json:"single_masters,omitempty"`
	// Copies counts the copies of all directories, by pool.
	Copies map[string]CopyCount `json:"copies,omitempty"`
}

// Held counts the directories that a service of a node hosts.
type Held struct {
	Node        string `json:"node"`
	Service     string `json:"service"`
	Directories int    `json:"directories"`
}

// ReportSubjects matches the reports of a service of any node.
func ReportSubjects(service string) string { return prefix + "report.*." + events.Token(service) }

// HostReport asks a service about all directories that it hosts. [Request.At] takes the node and the service.
var HostReport = ofSite[ReportRequest, Report]("report.*.*", rpc.Query, Repeatable|Monitor)

// ReportRequest asks a host about its directories.
type ReportRequest struct {
	// Unusual omits the directories that need no attention and have no job.
	Unusual bool `json:"unusual"`
	// OldCopy instead asks a replayer whether it would delete the old copy at its node.
	OldCopy *OldCopyRequest `json:"old_copy,omitempty"`
	// Usage instead asks what takes the space of the node.
	Usage *UsageRequest `json:"usage,omitempty"`
}

// OldCopyRequest names the directory of an old copy.
type OldCopyRequest struct {
	ID events.DirectoryID `json:"id"`
	events.DirectoryName
}

// Report describes all directories of a host.
type Report struct {
	Node        string           `json:"node"`
	Service     string           `json:"service"`
	Held        int              `json:"held"`        // including the healthy ones
	Directories []ReportedStatus `json:"directories"` // in no order
	// WorstLag is the greatest lag of a replica in seconds, including the healthy ones.
	WorstLag float64 `json:"worst_lag_seconds,omitempty"`
	// Logged counts the bytes by which the journals of the host's directories have grown from report to report, since
	// its process started.
	Logged *uint64 `json:"logged_bytes,omitempty"`
	// Protection sums up all directories, by pool.
	Protection map[string]Protection `json:"protection,omitempty"`
	// Hypervisors sums up the guests of all directories.
	Hypervisors []Hypervisor `json:"hypervisors,omitempty"`
	// AdmitQemu names this node and the gateways of its directories, if the qemus of guests can use their TCP listeners.
	AdmitQemu []string `json:"admit_qemu,omitempty"`
	// Unchecked has the directories that may have a problem which the host cannot see now.
	Unchecked Unchecked `json:"unchecked,omitzero"`
	// SoftLogs are a replayer's soft logs, including those of directories that it does not host.
	SoftLogs []SoftLog `json:"soft_logs,omitempty"`
	// Diverged are the copies that a replayer preserves because they alone have some writes.
	Diverged []DivergedCopy `json:"diverged,omitempty"`
	// Standbys are those of a replayer's standbys that have or had damaged blocks, by directory.
	Standbys map[events.DirectoryID]BadBlocks `json:"standby_damage,omitempty"`
	// Needed is why the old copy in the request must stay. It is empty if the copy may be deleted.
	Needed prose.Text `json:"needed,omitempty"`
	// Disk is the node's fullest disk, or nil if it is unknown.
	Disk *Disk `json:"disk,omitempty"`
	// NATSFaults are those that the host's process has found.
	NATSFaults []NATSFault `json:"nats_faults,omitempty"`
	// Repositories are those of the host's process that have damaged backups.
	Repositories []RepoHealth `json:"repositories,omitempty"`
	// Usage answers [ReportRequest].Usage.
	Usage *Usage `json:"usage,omitempty"`
}

// Unchecked names directories by what their host does not know about them.
type Unchecked struct {
	// Backups has those with a schedule whose backups are [LastBackup].Untried.
	Backups []string `json:"backups,omitempty"`
	// Guests has those with a guest on which its hypervisor has not reported lately.
	Guests []string `json:"guests,omitempty"`
}

// RepoHealth is what a process knows of the damage in a backup repository.
type RepoHealth struct {
	Repo string `json:"repo"`
	// Damaged counts the backups that cannot be restored whole, and Newest is the ID of the last of them.
	Damaged int    `json:"damaged"`
	Newest  string `json:"newest"`
}

// DivergedCopy is a copy that a repair has replaced. It is preserved for the writes that its directory has lost.
type DivergedCopy struct {
	Name   string          `json:"name"` // of the directory
	Node   string          `json:"node"`
	Folder string          `json:"folder"`
	Common events.Position `json:"common"` // the last position that both histories have
	Images []string        `json:"images"` // the names of its conflict images
	// Partial is set if it had applied writes after its last checkpoint, which it may not show.
	Partial bool `json:"partial,omitempty"`
	// Resync is set for a copy that an operator's resync has replaced, at a node that has only a standby by now. Common is
	// then zero. The owner's node lists such images in [Status.Conflicts].
	Resync bool `json:"kept_by_resync,omitempty"`
}

// ReportedStatus is a directory's status together with its settings for following. The journal's size in it is the last
// known value, not a fresh one.
type ReportedStatus struct {
	Status
	Following
}

// ReplicaState is how a primary sees one of its replicas.
type ReplicaState string

// The states of a replica at its primary.
const (
	ReplicaFollowing    ReplicaState = "following"
	ReplicaLagging      ReplicaState = "behind"       // by more than is allowed
	ReplicaSyncing      ReplicaState = "syncing"      // its first sync or resync has not ended
	ReplicaAwaited      ReplicaState = "awaited"      // the primary has just opened the directory
	ReplicaSilent       ReplicaState = "unheard"      // it is down, cut off or paused; see [Replication.Hindrances]
	ReplicaDisconnected ReplicaState = "disconnected" // the journal no longer retains entries for it
)

// ReplicaStates lists the states, the best first.
func ReplicaStates() []ReplicaState {
	return []ReplicaState{ReplicaFollowing, ReplicaLagging, ReplicaSyncing, ReplicaAwaited, ReplicaSilent, ReplicaDisconnected}
}

// Replica is the best copy of a directory that one site has, as the primary sees it.
type Replica struct {
	Site  string       `json:"site"`
	State ReplicaState `json:"state"`
	// SameSite is set for a second copy at the primary's site, which cannot take over.
	SameSite bool `json:"same_site,omitempty"`
	// NeverSeen is set if the replica has been silent since the primary opened the directory, and perhaps for longer.
	NeverSeen bool `json:"never_heard,omitempty"`
	// Copying is set until its first sync or resync has ended, whatever its state.
	Copying bool `json:"copying,omitempty"`
	// Quarantined is set if it has reported a quarantined image.
	Quarantined bool `json:"quarantined,omitempty"`
	// OldCopy is set with Copying if a fail-over would get the copy from before the resync. Lag is then that copy's.
	OldCopy bool `json:"old_copy,omitempty"`
	// ToldAgo is set if a silent replica has told of a hindrance since its last contact. It is the seconds since then.
	ToldAgo float64 `json:"seconds_since_told,omitempty"`
	// Lag counts up to the replica's last checkpoint: it may have received more.
	Lag
}

// CanTakeOver reports whether a fail-over to the replica's site would get every image. A replica that is still being
// copied qualifies only if it keeps its complete copy from before a resync (OldCopy).
func (r Replica) CanTakeOver() bool {
	copying := r.Copying || r.State == ReplicaSyncing
	return !r.SameSite && !r.Quarantined && (r.OldCopy || !copying)
}

// Replication is a primary's view of its replicas.
type Replication struct {
	// Mirrored is set if the pool is mirrored, so that the directory should have a replica. It is never set for a drill.
	Mirrored bool      `json:"mirrored,omitempty"`
	Replicas []Replica `json:"replicas,omitempty"` // by site
	// Hindrances say why replicas do not follow or keep up, by site.
	Hindrances []KnownHindrance `json:"hindrances,omitempty"`
	// Namesakes are the sites that cannot follow, because an unrelated directory has the name there.
	Namesakes []string `json:"namesakes,omitempty"`
	// NamesakeOrder has those of them whose directory is known to be older or newer than the one here.
	NamesakeOrder map[string]Order `json:"namesake_order,omitempty"`
	// NamesakeSides has those of them that were compared.
	NamesakeSides []Namesake `json:"namesake_sides,omitempty"`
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
	Cause prose.Text     `json:"cause,omitempty"` // of the last attempt to reach it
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

// Status is a directory's status at its host.
type Status struct {
	ID   events.DirectoryID `json:"id"`
	Name string             `json:"name"`
	// History distinguishes the directory from others of its name, at all sites. It is empty while the copy is not open.
	History string      `json:"history,omitempty"`
	Node    string      `json:"node"`
	Role    events.Role `json:"role"`
	// Now is the time on the host's clock.
	Now events.Instant `json:"now,omitempty"`
	// Primary is the name of the site that owns the directory, as far as known here.
	Primary string `json:"primary"`
	// LastPrimary is set at a replica that currently has no source: the site that was primary when it last followed. It is
	// a separate field because other sites choose their source by Primary.
	LastPrimary string `json:"last_primary,omitempty"`
	// Demoted is set at a replica whose history ends with a demotion, and that has found no primary since.
	Demoted bool `json:"demoted,omitempty"`
	// Ended is as in [Directory]. Ending is set for a short time before that, once the host has heard of the removal.
	Ended  *events.DirectoryEnd `json:"ended,omitempty"`
	Ending bool                 `json:"ending,omitempty"`
	// Empty is set at a replica that has nothing from which an image could be recovered. A [Report] leaves it out.
	Empty bool `json:"empty,omitempty"`
	// Absent is set at a replica whose peers answer that they have no such directory, or only another replica of it.
	Absent bool `json:"absent,omitempty"`
	// Outage is set at a replica that cannot follow because a site is silent.
	Outage *Outage `json:"outage,omitempty"`
	// Hindrance is set at a replica that does not follow or keep up for a cause at its own site.
	Hindrance *Hindrance `json:"hindrance,omitempty"`
	// Unpromotable is set at a replica that is not complete, or is a second copy at its primary's site.
	Unpromotable bool `json:"unpromotable,omitempty"`
	// Broken is set at a replica whose copy has failed, so that only a resync helps.
	Broken bool `json:"broken,omitempty"`
	// State is, at the owner, a state of services/journal, or full in place of ready while writers wait for space. At a
	// follower it is a state of services/replayer, or stalled.
	State string     `json:"state"`
	Error prose.Text `json:"error,omitempty"`
	// Place is the copy's place in the queue for syncs, starting at 1, or zero if it is not queued.
	Place int `json:"place_in_line,omitempty"`
	// FullDisk names the disk of the host's node that has no space for writes, or is empty.
	FullDisk   string           `json:"full_disk,omitempty"`
	Tag        events.Tag       `json:"tag"`
	Owner      string           `json:"owner"`    // the site that claimed the tag
	Position   events.Mark      `json:"position"` // how far the journal reaches here
	Safe       events.Mark      `json:"safe"`
	Applied    events.Mark      `json:"applied"`
	Committed  events.Mark      `json:"committed"`
	Lag        Lag              `json:"lag"`                     // at a follower: relative to the primary
	Arrived    uint64           `json:"bytes_arrived,omitempty"` // of Lag.Bytes, also as parts of messages
	Followers  []Follower       `json:"clients"`
	Durability string           `json:"durability"`
	Progress   *rpc.Progress    `json:"progress,omitempty"` // of a first sync or resync
	Jobs       []Job            `json:"jobs,omitempty"`     // that are not concluded
	Retained   *RetainedHistory `json:"past,omitempty"`     // as of the last check; nil if no history is retained
	// Retention is set at a replica that is to keep its own past.
	Retention *Retention `json:"retention,omitempty"`
	// Split is set while this history and another site's have diverged, or the other site is primary too.
	Split *Split `json:"split,omitempty"`
	// Replaced is set at a replaced primary, and Replaces at the primary that sees one. Neither counts as a Split.
	Replaced *Replacement `json:"replaced,omitempty"`
	Replaces *Replacement `json:"replaces,omitempty"`
	// ForcedOver is the site over which `mirror promote --force` has promoted this primary, until that site answers.
	ForcedOver string `json:"forced_over,omitempty"`
	// Successor is set at a replica that has the history of a former primary.
	Successor *events.Successor `json:"successor,omitempty"`
	// OutdatedBy is the site that has replaced a primary which still serves its running guests, and admits no new ones.
	OutdatedBy string `json:"outdated_by,omitempty"`
	// Unused is set at a primary without guests and local images. It gives way to a successor that has all its writes.
	Unused bool `json:"unused,omitempty"`
	// Replaceable is set at a primary that has taken no write since its site started.
	Replaceable bool `json:"replaceable,omitempty"`
	// Unchallenged is set with Replaceable while each site that could take over follows this primary, or has no copy.
	Unchallenged bool `json:"unchallenged,omitempty"`
	// Failures and Recoveries count, at a follower, how often following failed permanently and how often it resumed, since
	// this node acquired the directory.
	Failures   uint64 `json:"failure_count"`
	Recoveries uint64 `json:"recovery_count"`
	// Ahead is, at a follower, what a forced promotion would lose as far as it is known.
	Ahead      *Ahead `json:"ahead,omitempty"`
	Stream     string `json:"stream"`
	Bytes      uint64 `json:"journal_bytes"`
	BytesLimit uint64 `json:"journal_limit_bytes"` // 0: none
	// Since is when the oldest message of the journal was stored here; absent for none.
	Since events.Instant `json:"journal_since,omitempty"`
	// Contents is nil while the copy is not open.
	Contents *Contents `json:"contents,omitempty"`
	// Guest is zero for a directory without one.
	Guest GuestStatus `json:"guest,omitzero"`
	// Scrub is nil while the copy is not open, and at a standby.
	Scrub *ScrubStatus `json:"scrub,omitempty"`
	// Schedules are the directory's schedules, by name.
	Schedules []Schedule `json:"schedules,omitempty"`
	// Backups are its last good backups, by repository and schedule.
	Backups []LastBackup `json:"backups,omitempty"`
	// DrillPlan is [events.Source].Plan. A [Report] leaves such a directory out.
	DrillPlan string `json:"drill_plan,omitempty"`
	// Conflicts are the first [ConflictImagesMax] conflict images that this host can remove.
	Conflicts []ConflictImage `json:"conflict_images,omitempty"`
	Replication
	Damage
	ClientsStatus
	// Diagnosis is that of Error.
	Diagnosis *hints.Diagnosis `json:"diagnosis,omitempty"`
}

// Contents sums up a directory, so that an overview of a site need not query each.
type Contents struct {
	Images    int    `json:"images"`
	Snapshots int    `json:"snapshots"`
	Size      uint64 `json:"size"` // bytes, of all images as their guests see them
	// LastSnapshot is the oldest among the times of each image's newest snapshot. It is by the present clock, and is zero
	// if a wrong clock has left it unknown. WithoutSnapshot counts the images that have no snapshot. Local images need no
	// snapshot.
	LastSnapshot    events.Instant `json:"last_snapshot_time,omitempty"`
	WithoutSnapshot int            `json:"images_without_snapshot,omitempty"`
	// Gateways are the gateways and programs that a primary knows.
	Gateways []ClientSummary `json:"gateways,omitempty"`
}

// ClientSummary is a [KnownClient] without its details.
type ClientSummary struct {
	ID      events.ClientID `json:"id"`
	Name    string          `json:"name"`
	State   string          `json:"state"`
	Images  int             `json:"open_images"`
	OneSite bool            `json:"one_site,omitempty"`
}

// Lag is how far a copy lags the primary. All fields are from the same instant.
type Lag struct {
	Entries uint64  `json:"entries_behind"`
	Bytes   uint64  `json:"bytes_behind"`
	Seconds float64 `json:"seconds_behind"`
	// SilentFor is the time in seconds since the last contact with the primary, if that is unusually long. Entries and
	// Bytes date from that contact, while Seconds keeps growing.
	SilentFor float64 `json:"seconds_unheard,omitempty"`
	// Rate is how many bytes of the journal have been applied per second, over the last few
	// seconds, and Left how many seconds the rest takes at that rate, while a copy catches up.
	Rate float64 `json:"bytes_per_second,omitempty"`
	Left float64 `json:"seconds_left,omitempty"`
	// Capped is set while the missing entries wait for the bandwidth cap of the peer that sends them.
	Capped bool `json:"capped,omitempty"`
	// LinkFull is set while they need over a second of this directory's share of a full link without a cap.
	LinkFull bool `json:"link_full,omitempty"`
	// Unknown is set if the zeroes above mean nothing, because the copy is not open or has not heard its primary yet.
	Unknown bool `json:"lag_unknown,omitempty"`
}

// SilenceGrace is how long the primary may be silent before a [Lag] reports it. The primary reports every second, and
// each relaying site adds up to a second.
const SilenceGrace = 3500 * time.Millisecond

// Replaying is the [Status.State] of a replica that follows its source.
const Replaying = "replaying"

// Follower is a copy that reads the directory's journal.
type Follower struct {
	ID       string             `json:"id"`
	Role     events.Role        `json:"role"`
	State    events.ClientState `json:"state"`
	Position events.Position    `json:"commit_position"`
	Entries  uint64             `json:"entries_behind"`
	Bytes    uint64             `json:"bytes_behind"`
	Seen     events.Instant     `json:"seen"`
	// FullDisk is [Status.FullDisk] of the follower's site, if it is known here.
	FullDisk string `json:"full_disk,omitempty"`
	// SilentFor is the time in seconds since a replica's last contact, if that is unusually long.
	SilentFor float64 `json:"seconds_unheard,omitempty"`
}

// ShownState returns the state that users see for a follower of a journal. silentFor is the follower's silence in
// seconds, and is zero unless that is unusually long. The stored state does not show silence: the journal waits for a
// silent follower as for any other, so that state remains [events.ClientConnected].
func ShownState(stored events.ClientState, silentFor float64) events.ClientState {
	if silentFor > 0 && stored != events.ClientDisconnected {
		return events.ClientState(ReplicaSilent)
	}
	return stored
}
