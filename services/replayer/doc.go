// Package replayer follows directories that another site owns: it copies their journal
// into this site's, message by message, and carries it into its own replica. It also holds the seats of copies,
// which follow this site's own journal.
//
// # In and out
//
//	in    acquire and release of directories (role slave) and of copies (any role), from the notifier
//	      peers of each pool (stream POOLS)
//	      delay, target RPO and sync rate of each directory (stream DIRECTORIES), live
//	      the journal of the source, its heads, and objects for a first sync
//	out   the same messages in this site's journal of the directory, byte for byte
//	      its commit position, to the source's site and to its own
//	      turns in a directory's life (stream LIFECYCLE)
//
// Why a journal of its own: a replica whose disk was written up to some point and whose
// source is gone must still be able to reach one consistent position after a crash, and
// a promoted replica must be able to show its history to those who follow it. So
// recovery and promotion need nothing but what this site holds.
//
// # Who does what
//
//	lives as long as         type        job
//	the directory is held    follower    opens the copy, and decides what comes after each failure
//	                         finder      chooses a source among the pool's peers, and registers there
//	                         reporter    tells the commit position, here and to the source
//	                         slot        waits in the site's line of first syncs
//	                         standing    what is told of the copy: state, lag, alarms, tallies
//	                         hearing     what was heard of the primary
//	                         jobs        the record of first syncs, resyncs and verifications
//	                         verifier    runs one verification at a time
//	a new copy is prepared   resync      fills it, and has it take the old one's place
//	one source is followed   following   takes objects, heads and journal into one copy
//
// A following knows no peers, so its source may be at any site. Whoever chose the source ends the following through
// its terms. What the next one needs of it is in the bookmark.
//
// # States of a followed directory
//
//	stopped ──> syncing ──> replaying ──> stopped
//	   │           │            │
//	   ├───────────┴────────────┼──> error ──(back-off)──> syncing or replaying
//	   │                        └──> split_brain | disconnected
//	   └──> resync ──> stopped
//
// The table is in state.go. In split_brain and disconnected nothing is applied. In a split
// brain the source is asked again from time to time, because an operator may have resolved
// it; it is shown all the while, and listeners are told once. A copy that the owner's
// journal no longer waits for asks nobody any more: POSITIONS here remembers it, until the
// copy is resynced, empty or was promoted (disconnected.go).
//
// # Connecting
//
// Before it is followed a source tells its tags and its end (lineage.go), which say, by tag and
// chain and never by sequence alone, how its history is related to this copy's (package
// lineage):
//
//	same, behind    the source is followed
//	ahead           the source has to catch up with us first, unless its journal already has,
//	                because it is kept behind on purpose
//	diverged        split_brain, with the position where they parted and what each holds since.
//	                Where one side has only claimed tags since, nothing can be lost: a copy gives
//	                such claims up for a primary, for who hears one, and otherwise for who holds more
//	                ([lineage.Decide]): it is rewound to the common mark, in one transaction,
//	                and its journal begins anew there. The same if it is ahead by claims alone
//	                of a primary that another site was promoted over
//	unknown         disconnected: the owner keeps too few tags to tell. That is no split brain
//	another life    disconnected: another directory of the name, perhaps created after this one was removed there
//
// A name may stand for several directories: what binds a copy is its history. One that is to be filled
// is told which by its acquire, or takes that of the only one that its peers have (namesake.go). Sites with
// another one count for nothing as long as a peer is away that may have the right one.
//
// A copy compares what it has applied. What it has received behind that, and every message
// that comes, is compared by the journal: it must continue the one before, under its chain.
// If it does not, the histories are compared once more before a split brain is reported: the source may have
// given up claims meanwhile.
// A source that has parted is not told that it is followed. Of two primaries the one is
// followed whose history the copy is of, before claims are given up for another one.
//
// What the source had logged when it was last heard is kept in POSITIONS (hearing.go): a forced
// promotion says from it what it loses, also after a restart.
//
// # First sync
//
// An empty copy registers with the owner, whose journal is then not trimmed behind it, and
// asks where the owner stands: position, images, snapshots, layers, unfinished operations.
// The objects of every layer are copied several at a time while the owner goes on writing;
// each comes with its version, so the journal replayed from the start position skips what an
// object already includes. The copy is complete when the replay has reached the highest
// version that was copied. Objects that were checkpointed are not copied again after a
// crash. Meanwhile the source merges no layers; if it did while the copying was
// interrupted, the sync starts over (sync.go).
//
// # Resync
//
// An operator may give up what only this site has. The request has a number that grows, and
// comes with each acquire; a copy whose metadata know a lower one carries it out (replace.go),
// whatever died meanwhile, and once. A copy that is empty has nothing to give up; one whose first
// sync has not ended goes on with it, and starts over only if that cannot be.
//
//	primary ──objects, by version and digest──┐
//	   │                                      v
//	   └──journal, from where it began──> copy beside ──level──> takes the old one's place
//	                                          ^                   with a journal of its own
//	old copy: readable, promotable ───what is the same
//
// Where the content comes from, and what holds meanwhile:
//
//   - Only a primary is taken from, or, along a chain, a site that hears one and goes on with
//     this copy's own history, or has given that up for a primary which is no peer here. While there is none the resync waits, and says so. For a node that
//     another of the site gave the replica to, any source of a first sync will do.
//   - The new copy is filled as by a first sync. An object that both copies have in the same
//     version, with the same bitmaps, is taken from the old one: in the history that both have
//     in common there is one content of a version. Of any other the digests of what the old
//     copy shows there go to the source, and the blocks come back that differ. A donor that
//     failed, or has not replayed what it had applied, is trusted by its digests alone.
//   - The new copy has no journal: its tail borrows the source's, where it is registered, so
//     after a crash it replays from there. It applies what the source reports safe.
//   - It takes the old one's place when it is consistent, has everything that was safe when it
//     was first heard, and is at most 4 MiB behind. One transaction of its metadata decides
//     that; before it a crash leaves the old copy, after it whoever opens the directory next,
//     owner or follower, carries it out ([store.Replace]): the folders change places, and
//     the journal here begins anew behind the new copy's mark.
//   - Until then the old copy is as it was, and can be promoted by force: what was prepared is
//     dropped then, and the request void. What was prepared from a history that cannot be gone
//     on with is dropped too, and begun again.
//   - With keep, the old copy's folder stays, and those of its images that have something
//     which was not there where the histories parted are shown read-only
//     ([host.Conflicts]).
//   - A copy that cannot be opened because its journal or its files failed is replaced in the
//     same way, but not kept. One whose metadata are damaged does not know which requests it
//     has seen: one counts that is made after that was noticed ([store.NoteDamage]).
//
// # An old copy
//
// A node that a replica has left keeps its copy. It deletes it when it is asked to, and only
// if the holder has all of it (discard.go lists what must hold).
//
// # Following
//
//	source journal ──> continues the last? ──> inbox ──> my journal ──> tail ──> replica
//	heads of the source: safe there ─────────────┘
//
// A message that does not continue this copy's history (another chain, an entry missing)
// is never stored: the directory stops, visibly. What the source has not reported safe
// stays in memory (inbox.go says why), and is stored only to be promoted by force. The parts
// of a change that spans messages are stored as they come; the tail applies them together,
// or, when a claim cuts them off, not at all.
//
// While heads ask for it, the journal is synced at once, and the source is told how far it is safe (confirm.go).
//
// The source ends a feed when this site may not follow any more.
//
// A commit position is published here first, under the tenure of the assignment (package
// holder). When the log refuses it, because this node was taken for dead and fenced, nothing
// is applied, trimmed or told to the source any more, and the directory stays down until the
// agent has let go of it; see Follower.fenced.
//
// # Links
//
// All directories that are followed at a peer share one link, of two connections (package link): one
// carries questions, the other journals and objects. The source feeds this service what it wants of
// them all, and the heads that are news (package feed); what may be under way fits the link, and is
// shared by journals, objects and questions. A slow link has the time that it needs: only one over
// which no byte comes is given up, and a directory that is slow, has failed or is removed holds up no
// other.
//
// Connections are never mended. When one ends, or no byte comes for 3 s and two round trips, the peers
// are dialled anew: a try every half a second, all peers at a time. The source that was followed before is
// asked how it stands, to be let in as long as it goes on with what this copy has
// ([host.SyncBeginReply]), and for its journal, all at once. So replay goes on within 2 s of a link's
// return, whatever TCP is waiting for, and inside the message that was on its way. Objects come in parts, each as it
// is asked for. The directory's rate bounds both (rate.go).
//
// A source of the first release feeds nobody. JetStream delivers its journals, over the same link, each
// up to 4 MiB at a time, and it sends a head of each directory every second.
//
// # Lag and alarms
//
// Heads come when they are news, and every second the source says that nothing else is; they pass on
// through followers what the primary said last and how long ago. So lag is known to be zero, or grows
// (lag.go).
// Two alarms are raised once and taken back once: lag above the target, and a copy that
// stands still or hears nothing (alarm.go). Nobody looks at a copy that is level and fed until it stirs (package host).
//
// # Verify
//
// On request the copy is compared with its source while both go on: each object in exactly
// one version of both sides, what is not data at the end of one message (verify.go). What
// differs is reported and, if asked for, overwritten with what the source has.
//
// # Jobs
//
// A first sync, a resync and a verification are jobs, one at a time, recorded in POSITIONS
// ([events.CopyJobsRecorded]) when they begin and end. Progress is known to this process alone.
//
//   - A first sync or resync is one job until there is a complete copy, whatever is restarted or begun anew, and
//     on whichever node. It is created while it waits for a source or a slot. A verification that is cut off
//     has failed, and so has one that leaves a difference.
//   - Pause and limit are the directory's settings, and no facts of the job.
//   - A cancel is recorded, and then the copy is opened anew, which drops what was prepared. The request counts as
//     carried out, and the copy is not resynced by itself while it stands where it stood. Without a complete
//     copy that is open there is nothing to go back to, and no cancel.
//   - That the new copy takes the old one's place is recorded first, and shuts a cancel out. If the process
//     dies then, the resync has completed exactly if nothing is left beside the copy once that is open.
//   - A copy that lacks the restore point of a restore is resynced by itself when that entry is applied, from any
//     source that has all of its history. Its files stay until then, but it is not served; a forced promotion
//     makes it the directory as it was before the restore.
//
// # Seats of copies
//
// A keeper holds the seat of a copy. Its files are the node's ordinary folder of the directory, with the marks and
// sequences of the site's journal, so an owner opens them as they are, and the reverse. It only reads that journal.
//
//		owner ──heads──> OwnerHeads ──safe so far──> reader ──> tail ──> files ──> health ──> POSITIONS
//		  │ writes                                     ^                   ^
//		  ├──────────────> the site's journal ─────────┘                   │ takes their place
//		  └──objects that differ──> mender ──> a copy beside ──────────────┘
//
//	  - Heads come by the directory's subject, and only when they are news. So an idle copy sends and asks nothing,
//	    and follows a new owner without looking for it. A lost head shows in the commit positions of the others.
//	  - When it is opened, a copy finds its mark in the journal, which may have begun anew, and replays to the end. That
//	    needs no owner.
//	  - Whatever the journal does not continue is made anew, by the one way in which a first copy is made: beside the
//	    folder, of the owner's objects and of those blocks of the old files that have the same digests. It takes the
//	    folder's place when it is complete. The old files go earlier only if the disk has no room for both, and never
//	    for an owner that has begun the history a second time. A node fills a few copies at a time, small ones apart.
//	  - Old files with writes that the owner lacks are never deleted, also not with their seat, unless a resync gave
//	    those up (keeperdiverged.go). They become conflict images, which the node reports until they are removed. Files
//	    that cannot be opened are replaced only if they are damaged.
//	  - A copy is absent until it has been complete, and faulty while its files fail, are damaged or made anew, its
//	    disk is full or hangs, or it stays far behind (condition.go). An owner that is away changes nothing. What cannot be
//	    read is repaired from the owner. The follower in the owner's seat reports its files, its room and its pulse
//	    likewise, and is left behind at a release if it hangs.
//	  - One that is not sound tells the journal not to wait for it before that is half full, and lets itself in again.
//	    One that the journal does not wait for is faulty until it does again, and still continues its last checkpoint.
//	  - The journal forgets a copy a minute or two after it has lost its seat, also one whose node is dead (seats.go).
//	  - Where the owner is a follower, copies hold back what it does.
//	  - An export waits until the copy shows what the owner did when it was opened, but not at a soft copy, nor
//	    without an owner. Files that are being made anew are not read.
//	  - Copies answer for their status at their seats, and are in no report, metric, job or turn.
//
// # Soft masters
//
// A soft master is a seated copy whose exports take writes, into a log of package softlog. The log belongs to the
// service, not to the seat: a node that was cut off is taken for dead and gets its seat anew, and the sessions wait
// for that; a node that is the soft master no longer delivers the rest, also after a restart, and then deletes the log.
//
// # Files
//
// Each row uses only itself and the rows below.
//
//	the service        replayer.go seats.go metrics.go discard.go
//	a seated copy      keeper*.go
//	a soft master      soft*.go
//	the follower       follower.go open.go serve.go servejobs.go replace.go disconnected.go condition.go
//	resync             resync*.go
//	finding a source   finder.go better.go register.go lineage.go namesake.go depart.go remote.go
//	verification       verify*.go
//	following          following.go feed.go heads.go keep.go sync.go confirm.go
//	its parts          bookmark.go copying.go donor.go fillroom.go reporter.go slot.go
//	what is told       standing.go status.go state.go stuck.go outage.go room.go
//	                   jobs.go alarm.go tally.go catchup.go measure.go
//	what was heard     hearing.go heard.go lag.go
//	a source           source.go fetch.go
//	the ground         directory.go own.go inbox.go settings.go line.go rate.go meter.go errors.go timeouts.go
package replayer
