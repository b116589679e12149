// Package repo is a repository of backups: encrypted, compressed and deduplicated objects in a folder or a bucket.
// It reads images through [Content], and stores objects through [Storage]. docs/reference/formats.md describes the format.
//
// # Objects
//
//	keys/NAME               the repository's key and settings, under the password
//	chunks/AB/HASH-RUN-N    a range of an image; AB, the shard, is the beginning of HASH
//	lists/RUN-N             a part of a list: the offsets and names of some chunks of one image
//	pending/ID.ROUND        the head of a backup that is being made; round 0 has no parts yet
//	backups/ID              the head of a committed backup: its images, and the parts of their lists
//	discarded/ID            says that the backup's heads no longer count; never deleted
//	removed/RUN             says that a base was removed, so its segments may be deleted; never deleted
//	pruning/NAME            an announcement: the chunks that a prune is about to delete
//	pruning/begun-NAME      the marker of a prune that is under way
//	damaged/NAME            the chunks that a reader has found damaged or archived
//	findings/ID.NAME        says that the backup cannot be restored whole
//	segments/RUN-NUMBER-... the index of a segment; RUN is that of its base
//	blocks/RUN-TOKEN-...    a pack: data of a segment
//
// RUN is the end of the ID of the backup that stored the object, and N counts its objects. So no name is used twice,
// no object changes, and a request that arrives late, such as a delete, cannot hit a successor.
//
// # Backups and prunes
//
// Any number of both may run at once, on any hosts. They use no lock and no clock, only the order of their requests:
//
//	Create                                     Prune
//	1 stores its list as pending               1 announces what it will delete
//	2 reads the announcements                  2 reads the pending lists
//	3 checks that its chunks exist             3 reads the committed lists
//	4 replaces those that are announced        4 deletes what none of them names
//	  or missing, and begins again             5 withdraws the announcement
//	5 commits
//	6 deletes the pending list
//
// If the list is stored before the announcement, the prune finds it: as pending, or else as committed. If it is stored
// afterwards, the backup finds the announcement, or else the deletes are over and the check finds the chunks missing.
// This needs storage in which a listing has every object that exists from its beginning to its end. Storage that
// is out of reach must fail, and never seem empty.
//
// A prune also spares the chunks that a pending backup has stored itself. Without that, a long backup would lose its
// uploads to every prune, and might never end.
//
// # Segments
//
// A continuous backup is a base, which is a committed backup, and a [Tree] of segments. Each has the blocks that have changed
// since its parent, and so describes a moment. [Repository.Get] returns that as a backup whose images have an [Overlay].
// Segments share no object, and last exactly as long as their base, so they need no announcement. Their damage is a
// finding about the base: see [Finding].
//
// # When another repository takes its place
//
// An open [Repository] belongs to one key and one [Place]. In a folder, every call checks the place, so no work reads or
// changes another disk. A bucket has no place, and requests cost money. There, a backup checks the key after its first
// head, and looks for that head after its commit; if either is gone, it takes back what it has stored. Segments under
// another key are ignored, and pruned.
//
// An older copy of the repository has the same key, and may have the same place. So a segment is taken back unless its
// parent is there afterwards, and a prune looks for its marker before each delete.
//
// # When a step fails
//
//   - A backup fails or is killed: its pending heads stay, and protect its chunks for the next attempt.
//     [Repository.Remove] or [Repository.DiscardEarlier] ends that. Neither can know that the backup has stopped, so
//     they first store discarded/ID, which voids a later commit.
//   - A schedule's backup fails before it has stored a chunk, or any backup finds the storage full: it deletes its own
//     heads and parts. It stores discarded/ID only if a pending list or its commit may still arrive.
//   - A backup cannot list its heads after its commit: it fails, because it may have been discarded. If it was not, it
//     is complete all the same.
//   - A prune fails or is killed: its announcement stays, because a delete may still arrive. Backups avoid those
//     chunks. A later prune withdraws the announcement when none of them exists.
//   - A list cannot be read: prunes stop until that backup is removed. A backup does not use it as its base.
//   - A chunk is damaged: a read takes another object with the same hash, if there is one. Prunes therefore spare by
//     hash, not by name.
//
// # Damage
//
// Every reader records damage in its [DamageTable], and from there in the storage, as soon as that accepts it. Records of
// chunks make backups store them again. Findings only inform: a survey derives them from the lists, a listing and those
// records. Work ends only findings that it knew before it read anything, so it cannot undo a newer one.
//
// # Memory
//
// The chunks in flight are bounded for each [Repository], and lists are handled a part at a time. There is no index:
// a chunk is found by listing the names that begin with its hash. Work that compares all chunks does so in as many
// passes, over some shards each, as keep its sets within bounds. A process runs scrypt for one key at a time.
//
// # Files
//
//	work      create.go reuse.go settle.go read.go reader.go verify.go prune.go measure.go
//	damage    damage.go
//	moments   moment.go gap.go disorder.go append.go tree.go lostbase.go
//	lists     list.go segment.go overlay.go ancestry.go
//	objects   repository.go key.go place.go chunk.go damagetable.go
package repo
