// Package diskspace decides which writes are still admitted when a disk or a journal is nearly full.
//
// The system cannot work on a disk that is completely full: JetStream freezes the affected stream until the server
// restarts, a logged entry cannot be applied, and no checkpoint can be taken. Operations that free space need a journal
// entry first, so they need space too. Each disk and each journal therefore has a reserve. A class of writes with a
// higher priority may use more of it:
//
//	free, less the bytes in flight   lowest class that may still write
//
//	3 times the reserve              [History]    retained history; it is trimmed, and no write waits
//	1.5 times the reserve            [Background] flattens, commits, restores, clones, imports, syncs, backups
//	1.125 times the reserve          [DataAfterRefusal] replaces Data once data writes are blocked (hysteresis)
//	the whole reserve                [Data]       writes, new images, snapshots and clones
//	half of it                       [Release]    discards, removals, resets, merges that free what they copy
//	a quarter                        [Admitted]   writes that were admitted earlier and are in flight
//	an eighth                        [Recovery]   tags, commit positions, the site's own facts
//	less                             none: existing data still works, and writes wait for space
//
// An admitted write is written twice, to a journal and to an image, and its checkpoint takes space too. Until then all
// those bytes are in flight, and count as used ([Account]). So the reserve need not cover them, which keeps small disks
// usable. A writer first adds its bytes to its account and then checks the remaining space, so two concurrent writers
// see each other.
//
// Bytes are one [Limit] of several. Inodes, and the bytes and inodes of a quota, each have a reserve and the same
// table. A file size limit that is too low for the files counts as a full disk.
//
// [Store.Admits] is the table, and limits.go applies it. [Disks] measures the file systems, through system.go.
//
// For operators, [Gauge] samples the same disks, [Predict] tells from the samples when one will be full, and [Walk] finds
// the space that files take.
package diskspace
