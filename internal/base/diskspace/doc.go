// Package diskspace says who may still write when a disk, or a journal, is nearly full.
//
// A disk that is full to the last byte is no state to work in: JetStream freezes a stream
// that met it until the server is restarted, an entry that was logged cannot be applied, and
// a checkpoint cannot be taken. What would make room is itself logged first. So a part of
// each disk and of each journal is kept, the reserve, and the more somebody is needed the
// deeper he may go into it:
//
//	free beyond what is under way    who may still write
//
//	three times the reserve          [History]   what is kept only to go back to; it is cut, and nobody waits
//	half more than the reserve       [Background] flattens, commits, restores, clones of directories, syncs
//	an eighth more than the reserve  [Again]     the same as below, once some of it was refused
//	the whole reserve                [Data]      writes, new images, snapshots and clones
//	half of it                       [Release]   discards, removals, resets, merges that free what they copy
//	a quarter                        [Placed]    what was let in before, and is on its way
//	an eighth                        [Recovery]  tags, commit positions, the site's own facts
//	less                             nobody: what is there still works, and waits for room
//
// What was let in is written twice, to a journal and to an image, and its checkpoint takes
// room too. All that is under way: it was let in and is not yet written, and counts as if it
// were ([Account]). So the reserve needs no part for it, and a small disk is of use too.
// Whoever is let in first asks for that room and then looks whether anything is left, so that
// two who come at once see each other.
//
// Bytes are one [Limit] of several. Inodes, and the bytes and inodes of a quota, each have a reserve and the same
// table. A file size limit that the files do not fit under counts as a disk without room.
//
// [Store.Admits] is the table, and limits.go applies it. [Disks] looks at the file systems, through system.go.
package diskspace
