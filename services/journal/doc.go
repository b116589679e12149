// Package journal is the service that owns primary directories. It accepts clients' requests, appends them to the
// directory's log, and applies the log to this node's store. It also serves the directories' images to NBD clients.
//
// # In and out
//
//	in    acquire and release of directories (role master), from the notifier
//	      NBD requests; requests of the command line about images, snapshots and journals
//	      numbered requests and calls of gateways and programs
//	      commit positions of all followers of the journals (stream POSITIONS)
//	      settings of single journals, their masters' quorum, schedules of trees (stream DIRECTORIES, overrides.go)
//	      peers' directories, and the tags and ends of their copies, every 3 s (splitbrain.go)
//	      why a replica does not follow or keep up, as it tells or its site's answers show (hindrances.go)
//	out   tags and entries (the directory's journal stream)
//	      heads (how far the journal is logged and safe), not stored
//	      its own commit position and condition; lifecycle events (stream LIFECYCLE)
//
// "The log" is a journal's stream, and to log an entry is to append it there. A follower is a replica or a standby.
//
// # Parts
//
// A [Service] runs one [directory] for each acquire. The directory opens its copy, and reopens it after a failure. Each
// opening is an [openDirectory], which creates the following parts and connects them. Each of these packages, under
// internal, imports only those above it. The directory's features are listed in features.go.
//
//	writer       positions, batches, the append: the write path
//	ops          operations on images and snapshots, and the operation lock
//	jobs         commit, flatten, restore
//	clones       images that are copied from a snapshot of another directory
//	freeze       the freeze of the hosts around a snapshot
//	scheduler    snapshots by schedule, and their retention
//	syncmirror   flushes that wait for another site
//	attach       gateways and programs, their rights and their recovery
//	export       an image as a block device
//
// # The path of a write
//
//	export.Session.Write   one NBD connection, in order of arrival
//	writer.Writer.Submit   reserves space; assigns the position and the previous versions
//	writer.Writer.Run      appends the batch: LOGGED; the write is readable, and is acknowledged
//	frontlog.Log           a copy in the ring answers FLUSH and FUA: FLUSHED; without one they wait for SAFE
//	applier.Applier        syncs the log: SAFE; checks versions and changes the data: APPLIED;
//	                       syncs the data, then the versions and the commit mark: COMMITTED
//
// # Local images
//
// The content of an image with the feature local is in a second journal, which never leaves the site (localjournal.go).
// A session writes to one journal or the other. local.go aligns the local journal with the main one, decides which node
// has the content, and gives up damaged content. It also moves the content when the feature changes. A failed local
// journal is reopened by itself, and delays no other image. One that finds another writer fences the directory.
//
// # In a cluster
//
//	cluster.go     the masters and their quorum; directories that are about to be taken over
//	condition.go   whether the owner's copy is healthy, faulty or absent
//	claim.go       claiming a tag when a read of a replicated log may have missed its last messages
//	resume.go      sessions survive a lost lease, if the directory returns unchanged
//	salvage.go     giving up a journal, also after the other nodes were lost
//
// Two quorums can be lost: that of the masters, and that of the servers which store the log. Either way the directory
// stays open and serves reads, and its status is no_quorum. Changes wait, and are refused once the outage has lasted 15
// s; jobs wait. A change that already has a position keeps it, although it is answered with an error. Local images are
// in no other copy: only the log's quorum counts for them, and a master that lacks their content serves the other
// images.
//
// # A replaced primary
//
// An opening after the start of the site waits for the peers' histories (startquery.go). If one has a promotion that
// replaces this primary, then or later, and [writer.Latch] shows that no guest has written, the parts that change the
// directory end. The opening records that in a claim, and goes on serving reads (replaced.go). Its state stays ready, and
// its status is replaced. If a guest has written, the primary only admits no new ones (outdated.go).
// After a long absence, gateways learn which peers have not answered yet (presence.go).
//
// # States of a directory
//
//	closed ──> opening ──> replaying ──> flushing ──> ready <──> importing
//	             ↑ │           │            │ │          │ │        │
//	             │ └───────────┴────────────┴─┼──────────┼─┼────────┤ an error
//	             │                            │          │ │        ↓
//	             ├──────────────── restarting (failed, after 5 errors in a row)
//	             │                            │          │ └─> stopping ──> closing ──> closed
//	             └ backoff, at most 30 s      └──────────┴──> fenced
//
//	closed      CLOSED, UNINITIALIZED   nothing is open
//	opening     INITIALIZING            the store and the log are opened
//	replaying   REPLAYING               the log is applied to the store
//	flushing    FLUSHING_REPLAY         drained; a tag is claimed; unfinished operations are finished
//	ready       READY                   requests are served
//	importing   REPLAYING (external)    an import runs; other writers wait
//	stopping    STOPPING                no new requests; accepted ones are made safe and applied
//	closing     CLOSING                 the last checkpoint; the store is closed
//	restarting  FLUSHING_RESTART,       closed without a checkpoint, to be reopened at
//	            RESTARTING_REPLAY       the last one
//	failed      -                       the same, shown with its cause, and retried less often
//	fenced      -                       another writer has claimed a later tag, or policy has
//	                                    fenced this node; from any state before stopping
//
// The second column is librbd's name. The table is in state.go. From opening, replaying, flushing, restarting, failed
// and fenced, a release leads to closing. Followers are served from the end of replaying on, before a tag is claimed;
// with a replicated log, only once it is claimed or the log is full. A fenced directory stays down until policy acts.
// The state flushing is named after librbd's, and has nothing to do with a client's FLUSH.
//
// # When a step fails
//
// See also the packages writer and ops.
//
//   - An append finds another writer's entry: the directory is fenced. The batch's writes fail, and the sessions are
//     closed.
//   - An append finds a stray instead (strays.go): the directory fails, and opens again after a reset of its journal.
//   - A commit position is refused because policy has fenced this node, or a claim finds the fence: the directory is
//     fenced. The agent finds the same in INSTANCES, releases everything, and returns as a new incarnation.
//   - A disk or the log is full: writes wait for at most Timeouts.Full, and then get ENOSPC. The directory stays open,
//     and serves reads and followers.
//   - An append finds that the log ends too early: it has lost acknowledged entries. The directory fails, publishes
//     that, and does not open again over such a log.
//   - An append is not answered: a single server that stays silent fails the directory. A replicated log is waited for.
//   - A sync, an apply or a checkpoint fails: the directory fails; see package applier.
//   - A close that cannot make the accepted changes safe returns that error. So does the close of a failed directory
//     that has not been reopened yet. With several masters a release succeeds nevertheless, and in bounded time.
package journal
