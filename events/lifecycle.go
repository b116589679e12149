package events

import "strconv"

// Lifecycle is the kind of a lifecycle event: a change in a directory or in the site that operators may want to follow.
// Some exported names and JSON keys call such an event a "turn" or a "note".
type Lifecycle string

// Events that the notifier derives from facts in other streams. Each is published exactly once, even if no notifier was
// running at the time. At is the time of the fact.
const (
	Created     Lifecycle = "created"          // the directory was created here
	Tracked     Lifecycle = "tracked"          // the directory is to be followed here
	Removed     Lifecycle = "removed"          // its removal is complete
	ResyncAsked Lifecycle = "resync_requested" // an operator gives up the changes that only this copy has
	Assigned    Lifecycle = "assigned"         // a node has opened it, in the role that Detail names
	Released    Lifecycle = "released"         // a node has released it
	Promoted    Lifecycle = "promoted"         // this site has become its primary
	Demoted     Lifecycle = "demoted"          // this site is no longer its primary

	InstanceJoined Lifecycle = "instance_joined" // a service of a node has started; the event has no directory
	InstanceLeft   Lifecycle = "instance_left"   // the service stopped cleanly
	InstanceLost   Lifecycle = "instance_lost"   // its heartbeats have ceased

	// AcknowledgementRejected means that an answer to an acquire or release was late, a duplicate, for another assignment,
	// or unreadable. It has changed nothing. Detail is the reason.
	AcknowledgementRejected Lifecycle = "acknowledgement_rejected"
)

// Events that a directory's host publishes, because only the host observes them. An event that cannot be published
// within a few seconds is dropped, with a line in the process's log.
const (
	Opened  Lifecycle = "opened"
	Closing Lifecycle = "closing" // the host is about to stop serving clients
	Closed  Lifecycle = "closed"
	Fenced  Lifecycle = "fenced" // another writer has taken the directory over
	Failed  Lifecycle = "failed"

	JournalFilling Lifecycle = "journal_nearly_full" // at 4/5 of its limit
	JournalDrained Lifecycle = "journal_drained"     // no longer nearly full
	JournalFull    Lifecycle = "journal_full"        // writes are blocked
	JournalRoom    Lifecycle = "journal_room"        // there is space again

	Lagging      Lifecycle = "lagging"   // a client will be disconnected if it does not catch up
	CaughtUp     Lifecycle = "caught_up" // it no longer lags
	Disconnected Lifecycle = "disconnected"
	Reconnected  Lifecycle = "reconnected"
	Duplicated   Lifecycle = "duplicated"    // two running copies follow under the same client name
	Unique       Lifecycle = "unique"        // only one is left
	LostTail     Lifecycle = "lost_tail"     // the journal lacks entries that it had acknowledged
	JournalReset Lifecycle = "journal_reset" // history and clients were dropped
	LocalDropped Lifecycle = "local_dropped" // the content of local images was discarded; Detail is the reason

	Diverged Lifecycle = "diverged" // split brain
	Reunited Lifecycle = "reunited" // the split brain is resolved

	SyncStarted   Lifecycle = "sync_started"
	SyncEnded     Lifecycle = "sync_ended"
	ResyncStarted Lifecycle = "resync_started"
	ResyncEnded   Lifecycle = "resync_ended" // the new copy is complete, and replaces the old one

	RPOExceeded Lifecycle = "rpo_exceeded" // a copy lags more than its target allows
	RPORestored Lifecycle = "rpo_restored"
	Stalled     Lifecycle = "stalled" // a copy lags and makes no progress, or receives nothing
	Resumed     Lifecycle = "resumed" // it is no longer stalled

	ImageAside   Lifecycle = "image_set_aside" // the image With is quarantined: an entry can never be applied to it here
	ImageWhole   Lifecycle = "image_whole"     // it is no longer quarantined
	ReadFailed   Lifecycle = "read_failed"     // a file of this copy cannot be read; With is the image
	ReadRestored Lifecycle = "read_restored"   // the file is readable again
	// BlocksRepaired means that damaged blocks of the image With were replaced by those of another copy. Standbys publish
	// it too. See [LifecycleNoted].Repair.
	BlocksRepaired Lifecycle = "blocks_repaired"
	// FilesRestored means that files of a copy were deleted or replaced while in use, and that the node has written them
	// again from their open descriptors. Standbys publish it too.
	FilesRestored Lifecycle = "files_restored"

	VerifyStarted    Lifecycle = "verify_started"
	VerifyEnded      Lifecycle = "verify_ended"
	VerifyMismatched Lifecycle = "verify_mismatched" // the copy differs from its source
)

// Unassigned is published by policy when no running node can host the directory.
const Unassigned Lifecycle = "unassigned"

// Unreadable is the placeholder for an event that was damaged on disk.
const Unreadable Lifecycle = "unreadable"

// InstanceDuplicated is published by a service of a node that waits because a newer process has its name. The event has
// no directory. The condition ends when the service joins again.
const InstanceDuplicated Lifecycle = "instance_duplicated"

// Events about jobs, each published once at a site. With is the image, if the job has one, and Mark has the position of
// the entry.
const (
	JobBegan    Lifecycle = "job_created" // Detail is its type
	JobReady    Lifecycle = "job_ready"   // parent and clone have the same content: the job may be ended
	JobHitError Lifecycle = "job_error"   // an error has paused it
	JobEnded    Lifecycle = "job_ended"   // Detail begins with its ending
)

// Events about backups. With is the name of the repository.
const (
	BackupFailed  Lifecycle = "backup_failed"  // Detail is the error
	BackupExpired Lifecycle = "backup_expired" // a schedule has removed a backup; Detail names both, and the images whose last one it was
	BackupDamaged Lifecycle = "backup_damaged" // a verification has found damage; the event has no directory
)

// Events about a directory's retained history, published for each copy.
const (
	HistoryFilling Lifecycle = "history_nearly_full" // its oldest points in time will be dropped early
	HistoryRoom    Lifecycle = "history_room"        // there is space again
)

// Events about operations. Each is published once, by the site that was primary, when the operation is safe. Mark has
// its position and time. With is the name that the image, the snapshot (IMAGE@SNAPSHOT) or the mark has afterwards, or
// had last.
const (
	ImageWasCreated  Lifecycle = "image_created" // also as a clone
	ImageWasResized  Lifecycle = "image_resized"
	ImageWasRenamed  Lifecycle = "image_renamed"
	ImageWasLinked   Lifecycle = "image_linked"   // it has a further name
	ImageWasUnlinked Lifecycle = "image_unlinked" // it has lost one of its names
	ImageWasRestored Lifecycle = "image_restored" // a restore of its directory has reset it, or brought it back
	ImageWasRemoved  Lifecycle = "image_removed"

	SnapshotWasCreated    Lifecycle = "snapshot_created" // With is @SNAPSHOT for a snapshot of the whole directory
	SnapshotWasRenamed    Lifecycle = "snapshot_renamed"
	SnapshotWasRolledBack Lifecycle = "snapshot_rolled_back" // its image has its content again
	SnapshotWasRemoved    Lifecycle = "snapshot_removed"

	MarkWasCreated       Lifecycle = "mark_created"
	MarkWasRemoved       Lifecycle = "mark_removed"
	HistoryWasConfigured Lifecycle = "history_configured" // Detail has the new and the old settings
)

// lastingEvents maps each event that begins a lasting condition to the event that ends it.
func lastingEvents() map[Lifecycle]Lifecycle {
	return map[Lifecycle]Lifecycle{
		JournalFilling: JournalDrained,
		JournalFull:    JournalRoom,
		HistoryFilling: HistoryRoom,
		Lagging:        CaughtUp,
		Disconnected:   Reconnected,
		Duplicated:     Unique,
		Diverged:       Reunited,
		RPOExceeded:    RPORestored,
		Stalled:        Resumed,
		Unassigned:     Assigned,
		ImageAside:     ImageWhole,
		QuorumLost:     QuorumRestored,
		CopyFailed:     CopyMended,

		SynchronousWaiting:  SynchronousResumed,
		SynchronousDegraded: SynchronousRestored,
	}
}

// EndedBy returns the event that ends the condition that l begins. It returns false if l begins no lasting condition.
func (l Lifecycle) EndedBy() (Lifecycle, bool) {
	end, lasts := lastingEvents()[l]
	return end, lasts
}

// Ends returns the kind of event that begins the lasting condition which l ends. For example, it returns [Lagging] for
// [CaughtUp]. The result is false if l ends no condition.
func (l Lifecycle) Ends() (Lifecycle, bool) {
	for begin, end := range lastingEvents() {
		if end == l {
			return begin, true
		}
	}
	return "", false
}

// Cause identifies the message that a lifecycle event was derived from. No two events have the same Cause.
type Cause struct {
	Stream   string `json:"stream"`
	Sequence uint64 `json:"sequence"`
	Part     int    `json:"part,omitempty"` // from 0, if one message yields several events
}

// LifecycleNoted is a lifecycle event of a directory or of the site. No state is folded from it.
type LifecycleNoted struct {
	Directory DirectoryID `json:"directory"` // empty for an event of the site
	Pool      string      `json:"pool"`
	Path      string      `json:"path"`
	Node      string      `json:"node"`
	What      Lifecycle   `json:"what"`
	// With is the other party that the event concerns: a client of the directory's journal, the UUID of another site, a
	// service of the node, or an image.
	With   string  `json:"with,omitempty"`
	Mark   Mark    `json:"mark"`
	Detail string  `json:"detail,omitempty"`
	Cause  *Cause  `json:"cause,omitempty"` // nil if the event is not derived from a stored message
	At     Instant `json:"at"`
	// Condition is set in [ConditionBegan] and [ConditionEnded].
	Condition *ConditionNote `json:"condition,omitempty"`
	// Repair is set in [BlocksRepaired].
	Repair *RepairNote `json:"repair,omitempty"`
}

// RepairNote counts the repairs that a lifecycle event reports. No repair is in two events. An event that sums up the
// repairs of many images has only Blocks.
type RepairNote struct {
	Blocks uint64 `json:"blocks"` // of 4 KiB
	// Offset and Length give a range of the image, in bytes, that contains the blocks.
	Offset uint64 `json:"offset"`
	Length uint64 `json:"length"`
	Source string `json:"source"` // "node NAME" or "site NAME"
}

// Kind implements [Fact].
func (*LifecycleNoted) Kind() string { return "lifecycle_noted" }

// lifecycleOfSite replaces the directory's id in the subject of an event of the site.
const lifecycleOfSite = "site"

// Subject returns tidemark.lifecycle.DIRECTORY.WHAT, with "site" in place of DIRECTORY for an event of the whole site.
// If the event concerns another party (With), such as a follower or an image, that party's name is a further token.
func (f *LifecycleNoted) Subject() string {
	scope := lifecycleOfSite
	if f.Directory != "" {
		scope = Token(string(f.Directory))
	}
	subject := "tidemark.lifecycle." + scope + "." + Token(string(f.What))
	if f.With != "" {
		subject += "." + Token(f.With)
	}
	return subject
}

// TrashShrinks is published by a directory's host when its disk is nearly full. Removed images that are still retained
// are then deleted early, the oldest first.
const TrashShrinks Lifecycle = "trash_shrinks"

// TurnDerived is the notifier's progress in deriving lifecycle events ("turns") from the facts of a stream. With it a
// restarted notifier publishes no event twice, even if LIFECYCLE has dropped the earlier ones.
type TurnDerived struct {
	Cause Cause   `json:"cause"` // of the last event
	Note  uint64  `json:"note"`  // that event's sequence in LIFECYCLE
	At    Instant `json:"at"`
}

// LetterDied records a dead letter: a lifecycle event that could not be delivered to a webhook, and is not retried
// unless an operator requests it.
type LetterDied struct {
	Webhook string `json:"webhook"` // name: a hash of the URL, which may be a secret itself
	Host    string `json:"host"`    // of the URL
	// Sequence is the event's sequence in LIFECYCLE. It identifies the dead letter.
	Sequence uint64         `json:"sequence"`
	Turn     LifecycleNoted `json:"turn"`
	Tries    uint64         `json:"tries"`
	Error    string         `json:"error"` // of the last try
	At       Instant        `json:"at"`
}

// LetterResent records that a dead letter is to be delivered again. It no longer counts as dead.
type LetterResent struct {
	Webhook  string         `json:"webhook"`
	Host     string         `json:"host"`
	Sequence uint64         `json:"sequence"`
	Turn     LifecycleNoted `json:"turn"`
	At       Instant        `json:"at"`
}

// LetterDiscarded records that a dead letter was dropped and will not be delivered.
type LetterDiscarded struct {
	Webhook  string  `json:"webhook"`
	Sequence uint64  `json:"sequence"`
	At       Instant `json:"at"`
}

const deliveryPrefix = "tidemark.delivery."

// LettersSubject returns the filter for the facts about a webhook's dead letters. "*" means every webhook.
func LettersSubject(webhook string) string { return deliveryPrefix + "letter." + webhook + ".*" }

// DerivedSubject matches the [TurnDerived] facts of all streams.
const DerivedSubject = deliveryPrefix + "derived.*"

func letterSubject(webhook string, sequence uint64) string {
	return deliveryPrefix + "letter." + Token(webhook) + "." + strconv.FormatUint(sequence, 10)
}

func (*TurnDerived) Kind() string     { return "turn_derived" }
func (*LetterDied) Kind() string      { return "letter_died" }
func (*LetterResent) Kind() string    { return "letter_resent" }
func (*LetterDiscarded) Kind() string { return "letter_discarded" }

func (f *TurnDerived) Subject() string     { return deliveryPrefix + "derived." + Token(f.Cause.Stream) }
func (f *LetterDied) Subject() string      { return letterSubject(f.Webhook, f.Sequence) }
func (f *LetterResent) Subject() string    { return letterSubject(f.Webhook, f.Sequence) }
func (f *LetterDiscarded) Subject() string { return letterSubject(f.Webhook, f.Sequence) }
