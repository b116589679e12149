// Package follow replicates from one source into one copy, and maintains that copy's status. Packages mirror and
// standby choose the source and handle the failures.
//
//	lifetime                  type               task
//	the directory is hosted   [Status]           state, lag, alarms and failure counts
//	                          [PrimaryTracker]   the last known state of the primary
//	                          [Jobs]             the record of first syncs, resyncs and verifications
//	                          [Reporter]         publishes the commit position, here and at the source
//	                          [Slot]             waits in the site's queue of first syncs
//	the copy is open          [Copy]             store, journal, applier and inbox
//	one source is followed    [Session]          receives objects, heads and journal from a [Source]
//
// A session does not depend on peers, so its source may be at any site. Its creator ends it through [Guards]. The state
// that the next session needs is in a [Bookmark].
//
// # Terms
//
//   - A source is the host of another copy, from which this copy receives. A relay is a source that is a follower too.
//   - A feed is a stream of one directory's journal messages or heads from a source (package feed).
//   - A slot is the permission to run a first sync or resync (package syncqueue).
//   - A hold, in this package, keeps a source from merging its layers while their objects are copied.
//   - A confirmation reports this copy's safe mark to a source whose flushes wait for it (synchronous mirroring).
//
// # States
//
//	stopped ──> syncing ──> replaying ──> stopped
//	   │           │            │
//	   ├───────────┴────────────┼──> error ──(backoff)──> syncing or replaying
//	   │                        └──> split_brain | disconnected
//	   └──> resync ──> stopped
//
// The transitions are in state.go. In split_brain and disconnected nothing is applied. In a split brain the source is
// queried again periodically, because an operator may have resolved it; the status shows it throughout, and the event
// is published once. A copy that the owner's journal no longer waits for contacts no source: POSITIONS here records
// that state until the copy is resynced, emptied or promoted.
//
// # First sync
//
// An empty copy registers with the owner, which then retains the journal that the copy needs. It requests the owner's
// position, images, snapshots, layers and unfinished operations. The objects of every layer are copied several at a
// time while the owner continues to write. Each comes with its version, so the replay from the start position skips the
// changes that an object already includes. The copy is complete when the replay has reached the highest version that
// was copied. Checkpointed objects are not copied again after a crash. The source merges no layers meanwhile; if it did
// during an interruption, the sync starts over (sync.go).
//
// Each block keeps the state that it has at the source, which first tries to repair the bad ones. So a bad block stops
// no sync, and an unproven block stays unproven. A resync or rebuild takes a whole object from its
// [Donor] only if that has no bad block. It also keeps a donor's block in place of the source's bad one, if the version
// or the checksum proves that it is the same.
//
// # Replication
//
//	source journal ──> continues the last? ──> inbox ──> local journal ──> applier ──> store
//	heads of the source: safe there ─────────────┘
//
// A message that does not continue this copy's history (another chain, a missing entry) is never stored: the directory
// stops, visibly. Messages that the source has not reported safe stay in the [Inbox], and are stored only for a forced
// promotion. The parts of a change that spans messages are stored as they arrive. The applier applies them together, or
// not at all if a claim cuts them off.
//
// While heads request confirmations, the journal is synced at once and its safe mark is sent to the source
// (confirm.go). The source ends a feed when this site may no longer follow.
//
// A commit position is published here first, under the assignment's fencing token (package host). If POSITIONS rejects
// it because this node was presumed dead and fenced, nothing more is applied, trimmed or reported to the source, and
// the directory stays down until the agent releases it.
//
// # Links
//
// All directories that are followed at a peer share one link of two connections (package link): one for requests, the
// other for journals and objects. The source feeds this service the journals that it requests, and the heads that have
// changed (package feed). Journals, objects and requests share a window that is sized to the link. A slow link gets the
// time it needs: only one that carries no byte is abandoned. A directory that is slow, has failed or is removed delays
// no other.
//
// Connections are replaced, never resumed. When one ends, or no byte arrives for 3 s plus two round trips, all peers
// are dialled again concurrently, every half second. The previous source gets three requests at once: for its state,
// for a registration on condition that it continues this copy ([source.SyncBeginReply]), and for its journal. So replay
// resumes within 2 s of a link's return, regardless of TCP's timers, and in the middle of the interrupted message.
// Objects arrive in parts, each on request. The directory's [RateLimiter] covers objects and journal. A peer's cap
// covers those of all directories (package bandwidth).
//
// # Lag and alarms
//
// A source sends a head when it changes, and a keep-alive every second. Followers relay the primary's last head and its
// age. So the lag is either known to be zero, or grows (lag.go). Two alarms are raised once and cleared once: lag above
// the target, and a copy that makes no progress or whose primary is silent. A copy that has a feed and no lag is not
// polled until its directory is notified (package host). The source's last head is saved in POSITIONS, so that a forced
// promotion can report what it loses, even after a restart. During a resync the lag is that of the old copy, which a
// fail-over would get. A replica that does not follow or keep up tells its primary why (hindrance.go).
//
// # Jobs
//
// First syncs, resyncs and verifications are jobs. One runs at a time, and POSITIONS records its start and end
// ([events.CopyJobsRecorded]). Its progress exists only in this process.
//
//   - A first sync or resync is one job until there is a complete copy, across restarts, fresh starts and nodes. Its
//     state is "created" while it waits for a source or a slot. A verification fails if it is interrupted or leaves a
//     difference.
//   - Pause and rate limit are settings of the directory, not facts of the job.
//   - A cancel is recorded, and then the copy is reopened, which drops the staging copy. The request counts as done,
//     and the copy does not resync automatically while its position is unchanged. Without a complete open copy to fall
//     back to, a job cannot be cancelled.
//   - The decision to swap in the staging copy is recorded first, and excludes a cancel. If the process then dies, the
//     resync has completed if and only if no staging copy is left once the copy is open.
package follow
