// Package store is one node's copy of a directory: images with their snapshots and
// clones, the versions of their objects, the operations that have begun and not ended,
// and the position that the copy has come to. The owner's own copy is a replica like any
// other; there is one way to change one, [Store.ApplyRun].
//
// # On disk
//
//	DIR/lock            held while the replica is open
//	DIR/meta.db         bbolt, format 2: identity, state, tags, images, snapshots, layers,
//	                    unfinished operations, objects; jobs and restore points (ledger.go); clients;
//	                    format 3 while it names a front log (frontlog.go)
//	DIR/safe            how far the journal was known to be safe; see notes.go
//	DIR/due             how far a journal was due that is applied with a delay
//	DIR/damaged         which resyncs had been asked for when meta.db was found damaged
//	DIR/layers/N.img    a sparse file of data for each layer; a byte of the image lies
//	                    at the same offset of the file. N is never used again.
//	DIR/layers/N.img.1  and so on: what lies behind the largest file that the filesystem
//	                    holds, of a layer that has something there; see vfs.Large
//
// A layer's record names its parent, its file, and what it shows of the parent; an image's
// and a snapshot's name their layer. Objects are filed under the layer's file, so that a
// layer can take another's place without touching their records. What refers to a layer is
// counted when it is needed, never stored. Format 1, one layer for each image, is refused.
//
// # In memory
//
//	   Stage                      Apply                     Checkpoint
//	(logged entries)          (safe entries)                     |
//	     |                          |                            v
//	     v                          v                    1 sync layers/N.img
//	+---------+   covers   +------------------+          2 commit meta.db:
//	| staged  | ---------> | objects, N.img   | ------->   versions, blocks, structure, mark
//	+---------+            +------------------+          3 remove and punch what it forgot
//	     ^                          ^
//	     +--------- ReadAt ---------+
//
// An image is divided into objects, an object into blocks of 4 KiB. Of each object a layer
// knows its version (the position of the entry that changed it last there), which blocks
// are allocated, and which are hidden.
//
// # Layers
//
//	       snapshot s1      snapshot s2        image a
//	            |                |                |
//	layer 1 <- layer 2 <------ layer 3 <------- layer 4 (active)
//	                              ^
//	                              +------------ layer 5 (active) - image b, a clone of s2
//
// Only active layers are written to. A snapshot closes the active layer and puts an empty
// one on top; a clone's first layer stands on the snapshot's; a rollback puts a new active
// layer on the snapshot's and drops the old one. All three take the same time whatever the
// image's size. Layers are numbered in the order in which entries made them, so the numbers
// are the same on every replica.
//
// What a block shows is said at [layer] and in chain.go: allocated, hidden, or what lies
// below, as far as the overlap reaches. The overlap shrinks with the image and never grows
// again: what was cut off does not come back. A block that is written in part is first
// filled with what it showed, and one that is discarded hides what lies below.
//
// The version of an object is that of the first layer from the top in which it was touched.
// A layer with a floor ends the search: a clone's objects have the version of the clone, a
// rolled back image's that of the rollback, until they are changed. So versions never go
// back, except that what a shrink cuts off begins at zero again.
//
// # Steps
//
// What is applied at once is planned first: every entry is checked against the versions that
// the ones before it will leave, and its parts are put to the objects that they touch. Only
// then the objects are changed, a group at a time in the order in which they lie in the file: writes
// that adjoin become one, blocks that a later write covers are not written, and the whole blocks of
// a group go into the file by one system call (scatter.go). Versions order
// what happens to one object; nothing orders different objects, until something that is no
// change of data (an operation, a fact, a tag, a flush) or the step's end has all that was
// planned carried out. The result is that of one entry after the other, and a reader cannot
// tell either: see carryOut. Several images are written side by side, each by one goroutine: the
// kernel lets one write at a time into a file.
//
// What was written goes to the disk in pieces, of several objects and files at a time (writeback.go): when
// [Store.WriteBack] asks for it, and what is left before a checkpoint syncs its files, side by side too.
//
// # Facts and operations
//
// [Store.Check] says whether a fact could be made true, and with which versions. The
// owner decides by it before it logs, recovery before it finishes what a dead owner began,
// and Apply before it changes anything: an entry that it refuses cannot be in a history that
// this copy has followed, and is corrupt. The start of an operation changes only the list of
// unfinished ones; its finish makes the intent true at the finish's position. Both the list
// and the facts are in the checkpoint, so one may fall between them.
//
// Entries that are parts of one change are applied when all of them are there, in one step
// with the messages that hold them; a run that breaks off is void, and what was staged of
// it disappears.
//
// # Invariants
//
//   - A block that is not allocated is never read from the file, whatever that holds. So
//     what a crash leaves in the file behind the last checkpoint is never seen: where it
//     lies in unallocated blocks it is overwritten whole, and where it lies in allocated
//     ones the entries that put it there are replayed, in order, before the copy is used.
//   - The metadata name a state that is in the files at least: data is synced before the
//     transaction that speaks of it. They name the end of a message, never its middle, nor
//     a place inside a run.
//   - An object changes only from exactly the version that an entry names, all objects
//     of an entry are checked before one is changed, and the version is set after the
//     data, under the lock that readers and copiers of the object take. It may be ahead of
//     [Store.Applied] within a step, never of where the step ends.
//   - A reader of a block sees either what an entry staged, or what the same entry
//     applied, or what came later: both change hands under the object's lock. A reader of a
//     snapshot sees what was applied up to its position, and nothing else, ever.
//   - A closed layer shows the same for as long as anything stands on it.
//   - Behind the end of an image its last block holds zeroes, so overlaps are whole blocks.
//   - A layer's file is removed only after the transaction that forgets the layer. What such a
//     removal or a crash left is removed when the replica is opened, if that is certain: a file
//     lies beside a mark, N.img.new, until a checkpoint that names it is complete, and numbers
//     below the next one were given out. Any other file that the metadata do not name is put
//     aside, as N.img.stray: the metadata may be an old backup. One that is restored right after
//     a crash between a commit and the end of its checkpoint loses that checkpoint's new files.
//   - A layer stands on one that was made before it: there are no circles.
//
// # Compaction
//
// When a snapshot goes, nothing can tell its layer from the one above it any more, if that
// is the only one. [Compactor.Compact] makes one of the two, some objects at a time: those
// are moved into the other that take less copying. First the upper layer is made to show all of the
// lower one (what it did not show is dropped, and its floor handed down), so that it makes
// no difference in which of them an object is; what was moved last decides which layer is
// dropped, and the upper one's number stays. A flattened image has no parent from its
// finish on; its lowest layer stands on the parent's until [Compactor.Pull], or Compact, has
// copied what it shows of that.
//
// Compaction is neither logged nor replayed, so a crash must leave nothing of it but what
// the metadata know:
//
//   - Upwards, data go where the upper layer has nothing allocated.
//   - Downwards, data overwrite blocks that the upper layer covers, as the last checkpoint
//     has it too: an object that was changed since then has to wait for the next one.
//   - What a merge has moved up stays where it was until the next checkpoint: Pull, which
//     writes to a clone's lowest layer where nothing is allocated, takes that first.
//   - What is freed is punched after the checkpoint that has it freed, unless it was
//     allocated again.
//
// A merge punches what it has moved, so it needs room for one step, and may use half of the disk's reserve: it is
// how a removed snapshot frees space. Work that adds to the disk for good (a pull, a merge out of a shared file)
// begins only if it fits above the reserve (compactroom.go). What a job has copied before it was cancelled or failed
// is freed again by [Compactor.GiveBack], at every copy.
//
// It holds still while a first sync runs here, or is served ([Compactor.PinLayers]), and leaves the
// chain of an image to a job that is finalizing ([Compactor.Merge]).
//
// # Jobs, restore points and forks
//
// [Jobs] and [Past] are folded from entries like images are, and are part of checkpoints and of a first
// sync. A restore point keeps closed layers as a snapshot does, by their numbers. A [Fork] links their
// files into another folder:
//
//	DIR/layers/7.img  =  NEW.fork/layers/1.img     one file, two names; NEW.fork becomes NEW
//
// A file with two names is neither written nor punched, by entries (its layer is closed in a checkpoint
// before it is linked), by compaction or by a repair. A copy that has dropped a restore point by itself
// cannot follow a restore to it: [ErrNoRestorePoint].
//
// # Failure at each stage
//
//   - Between Apply and Checkpoint: files hold any mixture of what was written. [Open]
//     returns to the last checkpoint and the journal is replayed from there.
//   - Between the sync and the commit: the same; the files are merely further ahead.
//   - In the commit: bbolt leaves the old or the new state.
//   - Between the commit and the removal of files: Open removes them. Holes that were not
//     punched keep their space until the blocks are used again.
//   - In a step of compaction: the structure of the last checkpoint, with the same content.
//     A copy that fails (no space, an error of the file) leaves the replica as it is.
//   - A write of an entry that the file refuses for good: the image is set aside, see below.
//   - Any other failed write of an entry, writeback, sync or commit: the replica has failed for good; objects
//     may be as of different entries of the last step. It is not tried again, because the
//     kernel may report an error once and then forget the pages.
//
// # Images that are set aside
//
// An entry is in the journal for good; a file may be unable to take it, for good. Then one
// image stands still, and the others go on ([Aside]):
//
//	from    to      who                 when
//	whole   aside   Apply               its file refuses a change, with an error that lasts; an
//	                                    I/O error does once some openings in a row have met it
//	whole   aside   Open                its file could not be synced, each time in as many
//	any     absent  InstallObject       a first sync cannot store an object of it
//	whole   absent  Apply               the same as the first, before a first sync has caught up
//	-       absent  Apply               it is a clone of a snapshot that has no content here
//	any     gone    Apply               it is removed
//	aside   whole   TakePlace           only as another copy, made anew: [Store.MayReplace]
//
//	whole   everything up to [Store.Applied] is in it
//	aside   it shows everything before [Aside].From, and of what followed up to the next flush
//	        perhaps parts, like a disk that lost power there; snapshots taken later have no content
//	absent  nothing of it can be shown
//
// The object that lies farthest in the file goes first in a step, and when it refuses, the image's changes
// are made again one entry after the other: so nothing behind the first that fails is there,
// if the file was merely too large. Entries about data of such an image are passed over;
// its names, metadata and snapshots go on, because other images' depend on them. The notes are part
// of each checkpoint: a crash before it replays the entries, and finds the same again. The
// mark goes on, so the journal may be cut past what the image lacks: it comes only
// from another copy. [Store.SyncStart] is refused meanwhile, and of a donor nothing is
// taken by its versions.
//
// # Images that were removed
//
// A copy can be told to keep the images that entries remove, for a time ([Trash.KeepRemoved]). Such an
// image is in nobody's way: its name is free, no record of it is left but in [Trash.Images], who copies or
// compares the directory does not meet it. Its layers stay, as if it had left a snapshot behind, so keeping
// it costs nothing but their space. The note of it is part of the checkpoint that has the image removed: a
// crash before that applies the removal again. Not kept is what is not whole: an image that was set aside,
// or that a first sync had not brought.
//
// When another copy takes this one's place, what is kept stays beside that, as DIR.refused-removed-POSITION:
// the old copy without its images. Those that the new copy lacks are kept, too: their removal is in a part of
// the journal that this one was never given. See bequeath.go.
//
// # First sync
//
// A follower that has nothing adopts the source's mark S with the images, snapshots, layers
// and unfinished operations ([Store.BeginSync]), installs the objects of each layer,
// copied one by one in any order while the source goes on, and then replays from S. An
// object of a layer that was active was copied at some position after S, so replay finds it
// too new; versions only grow along a history, therefore an object at or above an entry's
// version has the entry in it and is skipped, object by object. A history that goes on without
// the newest entry that was copied is refused ([ErrAstray]): the source was lost with it. Closed layers are copied as
// they are. This ends when replay has reached the newest copy; from there versions are
// exact.
//
// An object that the source had and dropped again (a shrink, a rollback, a removal) before
// it could be copied was never installed: it shows an older version than entries want, they
// are skipped too, and it is held against the replica until replay comes to the drop.
//
// # Taking another's place
//
//	DIR                the copy
//	DIR.resync         one that is prepared to take its place
//	DIR.refused-NAME   one whose place was taken, and that is kept
//
// A resync fills DIR.resync as a first sync fills a copy, and has it apply the source's
// journal. [Store.TakePlace] decides, in one transaction of the new copy's metadata: its
// number is that of the request, its journal begins anew, and whether the old copy is kept.
// [Replace] then moves or destroys DIR, and renames DIR.resync. Each step looks at what is
// there, so it is repeated after a crash; the flag that the journal begins anew
// ([Store.NewJournal]) outlasts the renaming, so the old copy's journal is never taken for
// the new one's. [Imprint] says whether two copies have the same of an object,
// [ObjectCopy.LeaveOut] and [ObjectCopy.PutBack] leave blocks out of what travels. A copy that follows a journal
// which another one writes keeps that journal ([Store.TakePlaceInJournal], [Store.ContinueIn]).
//
// # Cost
//
// A layer costs a file, a record, 8 KiB of memory and as much again for each 256
// neighbouring objects of which one was touched. How many of the files are open at a time is
// the filesystem's business: see vfs.Bounded. Reading through 200 layers of which none has the
// object costs about 2 µs, and so does [Image.ObjectVersion]; see BenchmarkDeepChain.
//
// # Files
//
// A [Store] is made of parts, each of which keeps one kind of state and is handed the parts that it works
// with (see assemble). None knows the Replica. They share its locks, whose order is in core.go. Those that other
// packages work with are handed out (parts.go).
//
//	the replica     replica.go open.go presence.go peek.go run.go images.go growth.go history.go
//	                sync*.go resync.go rejoin.go bequeath.go parts.go fork.go frontlog.go
//	applying        applier.go apply.go plan.go carryout.go scatter.go salvage.go
//	compaction      compact*.go merge.go
//	checkpoints     checkpoint.go writeback.go
//	witnesses       witness.go
//	reading         reader.go view.go changed.go imprint.go unreadable.go
//	operations      operation.go clients.go
//	the catalogue   catalogue.go check.go checksnapshot.go checkrecords.go fact*.go trash.go aside.go
//	                image.go attributes.go snapshot.go change.go extents.go outline.go repair.go
//	                jobs.go jobcommit.go jobsurplus.go past.go ledger.go uuid.go
//	layers          layer*.go chain.go badreads.go unsaved.go
//	positions       progress.go note*.go
//	metadata        metadata.go commit.go codec*.go pages.go records.go
//	basics          core.go errors.go object*.go bitmap.go staged.go digest.go
package store
