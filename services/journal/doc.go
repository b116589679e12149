// Package journal owns the directories whose master copy this node holds: it takes
// clients' requests, appends them to the directory's log, and carries them into its own
// replica. It also serves the images of those directories to NBD clients.
//
// # In and out
//
//	in    acquire and release of directories (role master), from the notifier
//	      NBD requests; requests of the command line about images, snapshots and journals
//	      numbered requests and calls of gateways and programs, through their pipes
//	      commit positions of all clients of the journals (stream POSITIONS)
//	      settings of single journals and their masters' quorum (stream DIRECTORIES, configured.go)
//	      peers' directories, and the tags and ends of their copies, every 3 s (watch.go)
//	out   tags and entries (the directory's journal stream)
//	      heads (how far the journal is logged and safe), not stored
//	      its own commit position and condition; turns in a directory's life (stream LIFECYCLE)
//
// # The path of a write
//
//	Session.Write      device.go     one NBD connection, in the order of arrival
//	Writer.Submit      writer.go     room (intake.go); then, under the directory's lock: versions
//	                                 before, position, entry into the open batch
//	Writer.publish     publish.go    the batch is sealed (chain) and appended with the
//	                                 expected last sequence: LOGGED; staged for readers;
//	                                 the write is acknowledged
//	frontlog.Log          front.go      a copy in the ring answers FLUSH and FUA: FLUSHED; without
//	                                 one they wait for safe. It may also come before the append, and
//	                                 then the submitter publishes by itself (direct.go).
//	tail.syncLoop      internal/store/applier the log is synced past it: SAFE
//	tail.applyLoop     internal/store/applier versions checked, data changed: APPLIED
//	tail.checkpoint    internal/store/applier data fsynced, then versions and commit mark: COMMITTED
//
// A request that one entry does not hold becomes a run (run.go): parts placed under one
// lock, in messages of their own where it takes several, acknowledged when the last is
// logged. A run that breaks off (its writer died, or the log was full) is void.
//
// # The path of an operation
//
//	Images,                 what a request intends
//	Snapshots
//	Runner.Run     operation.go  its turn: one at a time, a bounded line waits
//	store.Check                    decides, and gives the versions; the owner may object (objections.go)
//	OperationStarted                 logged and safe
//	work                             flatten copies, others have their turn meanwhile,
//	                                 and Check decides again; the others have none
//	OperationFinished                logged and safe; applying it makes the intent true
//
// Three kinds of isolation: sharing lets writes go on; ordering (a snapshot) places start
// and finish at once, with nothing between them; excluding (resize, rollback, removal,
// features) stops writers, has all before it applied, and lets them go on when it is
// applied itself. What an opening finds started and not finished becomes true if Check
// still allows it, before requests are taken and before a demotion; otherwise it is finished
// with the error.
//
// What librbd demands of the order of commits holds here so:
//
//   - Log before data, ops not before earlier IO is persisted: a replica changes only by
//     applying what is safe, in the order of the log, and an entry applies only to exactly
//     the versions that it names. Replaying IO across a snapshot or a resize again cannot
//     change anything, so positions need not be persisted before an operation. It is done
//     all the same before one that destroys data, which bounds what a crash replays.
//   - A blocking operation's finish follows its start: by place (ordering) or pause
//     (excluding).
//   - Start and finish are committed together: a checkpoint between them keeps the
//     operation among those unfinished, which loses nothing.
//   - The position is flushed after an operation: a checkpoint follows soon.
//   - Replay is idempotent: exact versions; no list of errors to ignore. That list applies
//     to imports (import.go), which are new entries for events of another journal.
//   - Tag and entry numbers: a claim is entry 0 of its tag, so an opening starts at 1. A tag
//     whose entries run out is followed by another inside the same life (marker.go, begin).
//
// # Jobs and the past
//
//	jobstart.go, restore.go   what a request intends, and what refuses it: JobCreated
//	jobs.go                   a worker for each open job; verbs: JobChanged, JobDecided
//	jobwork.go, jobpace.go    the work of each state, at the job's bandwidth: JobBecameReady, JobDecided,
//	                          JobConcluded; what an error leads to
//	jobroom.go                room for that work, and giving back what it took
//	jobherald.go              turns for listeners, each once
//	past.go                   settings, marks, and the first opening of a clone
//
// All of these are operations. A worker reads its job from the replica, never from a request, so a
// new life needs no recovery for it. States and verbs are in events/jobstate.go. Which restore points
// come and go is decided in package host.
//
// # Gateways and programs
//
//	reception.go, survival.go  who is let in, and what it has in common with this history
//	attachment.go              one pipe: attachchange.go for data, attachhold.go for what is open,
//	                           attachbarrier.go for operations and orphans, attachcall.go for the rest
//	attachsoft.go              the writes of a soft master, which holds nothing
//	rights.go                  one writer for an image; leases and how they are called in
//	rightsdirect.go            the right of the node's own NBD sessions
//	rightshandover.go          an operator hands an image over, or clears its losses
//	recovery.go, window.go     when others wait, and the order of replays
//	verdict.go, refused.go     evictions; conflict images
//	attendance.go              what operators see and say; how long absent clients are known
//
// All that outlasts a life is in the replica's client table (package clienttable). A client is let in, and a notice
// is logged, only in a turn of the operations. Before a client gets a new pipe its last one has ended, and all that it
// placed is safe and applied: so the table says exactly which of its requests the journal has.
//
// # Synchronous directories
//
// Heads ask followers to confirm how far their own journals are safe (synchronous.go). A flush, a FUA write and the
// end of a session that has written are first made safe here, and then held until a client at another site has
// confirmed a mark of this history at or behind them. An operation waits likewise, but after its turn. What is
// held when the life ends fails. The phases are in synchronousstate.go; nothing of them is stored but the alarm,
// which the next life takes up (synchronousalarm.go). Local images are not concerned.
//
// # Local images
//
// The content of an image with the feature local lies in a second history, which stays at the site
// (localjournal.go). A session is bound to the writer of the one or the other (openDirectory.openSession). local.go keeps the
// second aligned with the first, localmove.go changes the feature, localtakeover.go says which node has
// the content, localdamage.go gives it up. A local
// journal that fails is opened again by itself and holds up no other image; one that finds another writer
// fences the directory.
//
// # In a cluster
//
//	cluster.go                what policy has said: how many masters, and whether they have a quorum
//	gate.go, parked.go        changes wait for a quorum, outside the log and beside their session's reads
//	silence.go                a replicated log that does not answer
//	condition.go              the owner's copy is sound, faulty or absent
//	handover.go, expected.go  letting go whatever the disk does; opening behind an end that no read proves
//	resumable.go, resume.go   sessions outlast a lost lease, if the directory comes back unchanged
//	rescue.go                 the first opening after the other nodes were lost
//	copies.go                 the other nodes' copies, also as clients of the journal
//
// Two quorums can be wanting: that of the masters, and that of the servers which keep the log. Either way the
// life goes on and serves reads; status shows no_quorum. Changes wait, and are refused once it has been wanting for
// 15 s; jobs wait. A change that had its place in the log keeps it, although it is answered with an error. A flush
// is about what was acknowledged, so it waits for neither. Local images are in no copy: only the log's quorum
// counts for them, and a master that lacks their content serves the other images without them.
//
// # States of a directory
//
//	closed ──> opening ──> replaying ──> flushing ──> ready <──> importing
//	             ↑ │           │            │ │          │ │        │
//	             │ └───────────┴────────────┴─┼──────────┼─┼────────┤ an error
//	             │                            │          │ │        ↓
//	             ├──────────────── restarting, after 5 in a row failed
//	             │                            │          │ └─> stopping ──> closing ──> closed
//	             └ back-off, at most 30 s     └──────────┴──> fenced
//
//	closed      CLOSED, UNINITIALIZED   nothing is open
//	opening     INITIALIZING            replica and log are opened
//	replaying   REPLAYING               the log is carried into the replica
//	flushing    FLUSHING_REPLAY         drained; a tag is claimed; operations are settled
//	ready       READY                   requests are taken
//	importing   REPLAYING (external)    an import has the directory, others wait
//	stopping    STOPPING                nothing is taken; what was is made safe and applied
//	closing     CLOSING                 the last checkpoint; the replica is closed
//	restarting  FLUSHING_RESTART,       closed without a checkpoint, to be opened again at
//	            RESTARTING_REPLAY       the last one
//	failed      -                       the same, shown with its cause, tried more rarely
//	fenced      -                       another writer has claimed a later tag, or policy has
//	                                    fenced this node; from anywhere before stopping
//
// The second column is librbd's name. The table is in state.go. From opening, replaying,
// flushing, restarting, failed and fenced a release leads to closing. Followers are served
// from the end of replaying on, before a tag is claimed; from a replicated log only once it is
// claimed, or the log is full. A fenced directory stays down
// until policy says otherwise.
//
// # When a step fails
//
//   - Append finds another writer's entry: fenced. Nothing of the batch was stored; its
//     writes are answered with an error, the sessions are closed.
//   - A commit position is refused because policy has fenced this node, or it finds the fence
//     when it claims a tag: fenced. The agent finds the same in INSTANCES, lets go of
//     everything, and comes back as a new incarnation.
//   - A disk or the log is nearly full: writes wait before they have a place in the log, at
//     most Timeouts.Full, and then get ENOSPC. Discards and removals pass them (package diskspace).
//   - Append finds the log full all the same: the batch waits while the log is trimmed, at
//     most Timeouts.Full; then its writes and all that wait get ENOSPC, their positions are free
//     again, and the directory goes on: reads and followers are served. An operation that
//     was started is finished with that error as soon as there is room.
//   - Append finds that the log ends too early: it has lost what it acknowledged. The
//     directory fails, and does not open again over such a log; listeners are told.
//   - Append is not answered: the log is asked whether it holds the batch (package bus). A single
//     server that stays silent fails the directory; a replicated log is waited for.
//   - Sync, apply or checkpoint fails: the directory fails; see package applier.
//   - A close that cannot make safe what was taken returns that error. So does one that comes
//     before a directory which failed by itself was opened again. With several masters a release
//     succeeds all the same, and in bounded time.
package journal
