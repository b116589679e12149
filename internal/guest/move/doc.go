// Package move moves the disks of a libvirt domain into a directory, and out again, one disk at a time.
//
// qemu does the copying, so every format and backing chain works, also at a remote host. A stopped domain's disk is
// copied by a helper: a transient domain that never runs. While it exists, the hook refuses to start the guest.
//
// Protecting a disk notes its cache, io, discard, copy_on_read, discard_no_unref and <metadata_cache>. A release brings
// them back at any host.
//
// # The switch
//
// At a pivot libvirt (1) tells qemu to complete the job, (2) notes that it has done so, (3) changes the live XML, and
// (4) renames a new definition into place, without syncing the folder. The guest uses the copy from step 1 on. So a
// power cut until after step 4 would boot it from the old disk, and a libvirtd that dies before step 3 may never learn
// of the pivot.
//
// Therefore the guest is paused from before step 1 until the definition is durable. Meanwhile both disks have every
// write, and either definition is right. Saving the definition once more makes the earlier rename durable, because
// ext4 and XFS commit their journals in order.
//
// # When a step fails
//
// An intent in the domain's <metadata> names the copy before that exists. Every move ends in [mover.settle], whether
// it succeeds or fails, and the next command does so for a killed one.
//
//	intent      the guest's disk is         outcome     settle
//	copying     the old one                 abandoned   removes the copy, unless its job still runs and is wanted
//	switching   the old one, still paused   abandoned   resumes the guest, removes the copy
//	switching   the old one, not paused     doubtful    keeps the copy, in case the guest was resumed on it by hand
//	any         the copy                    switched    saves the definition twice, resumes the guest
//	switching   the copy, but only in qemu  unnoticed   the same, and keeps the intent until qemu has been restarted
//
// A copy whose job has ended is never continued, because its source may have changed.
//
// # The record
//
// The guest's record says "protecting" until the last disk is in, and "releasing" before the first one is out. No
// other host starts such a guest. A protected guest stays so while a later disk moves in, and its record lists that
// disk as unprotected.
package move
