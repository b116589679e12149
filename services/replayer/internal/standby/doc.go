// Package standby maintains a copy of a directory that another node of this site owns. Its files are the node's
// ordinary folder of the directory, with the marks and sequences of the site's journal, so an owner can open a
// standby's files unchanged, and vice versa. A [Standby] only reads that journal.
//
//	owner ──heads──> OwnerHeads ──safe mark──> reader ──> applier ──> files ──> health ──> POSITIONS
//	  │ writes                                   ^                      ^
//	  ├──────────────> the site's journal ───────┘                      │ replaces them
//	  └──objects that differ──> Repairer ──> staging copy ──────────────┘
//
// # Rules
//
//   - Heads arrive on the directory's subject, and only when they change. So an idle standby sends nothing, and follows
//     a new owner without searching for it. A lost head shows in the commit positions of the other copies.
//   - A busy standby reads the journal from the files of its own node's NATS server, as far as a head proves the
//     messages (files.go). It gets all other messages from the server.
//   - On opening, a copy finds its mark in the journal, which may have been recreated, and replays to the end. That
//     needs no owner.
//   - Files that the journal does not continue are rebuilt, in the same way as a first copy is made: a staging copy is
//     filled with the owner's objects and the old blocks that have the same digests, and replaces the folder when it is
//     complete. The old files are deleted earlier only if the disk has no space for both, and never for an owner that
//     has restarted the history. A node fills a few copies at a time, with a separate lane for small ones.
//   - Old files with writes that the owner lacks are never deleted, not even with their seat, unless a resync discarded
//     those writes (diverged.go). They become conflict images, which the node reports until they are removed. Files
//     that cannot be opened are replaced only if they are damaged.
//   - A copy is absent until it has been complete. It is faulty while its files fail or are being rebuilt, while an image
//     is quarantined, while its disk is full or hangs, and while it lags far (health.go). An unreachable owner changes
//     nothing. Damaged blocks are repaired from the other copies (package repair), and never cause a rebuild.
//   - An unhealthy copy disconnects from the journal before that is half full, and reconnects by itself. A copy that
//     the journal does not wait for is faulty until the journal waits again and still continues its last checkpoint.
//   - The service unregisters a copy from the journal a minute or two after it has lost its seat, even if its node is
//     dead.
//   - If the owner is a follower, its standbys apply with the same delay.
//   - An export waits until the copy shows what the owner showed when the export was opened, except at a soft copy or
//     without an owner. Files that are being rebuilt are not read.
//   - A standby serves its status and its blocks at its seat. Reports, metrics and lifecycle events have only its
//     damaged blocks and their repairs.
package standby
