// Package repair replaces the damaged blocks of a copy with those of another. The store finds damage, and decides which
// blocks it may take ([store.Integrity]). This package finds the other copies, asks them, and reports the outcome. It
// also carries the requests of comparisons: see [Remote].
//
//	reads, scrubs, Run ──> Repairer ──> attempt ──> Source ──NATS──> another copy's Handler
//	                                       └──> store, Tally, events
//
// # An attempt
//
// An attempt repairs one batch of blocks. Callers that need the same blocks share it, and it holds no lock of the store
// while it waits.
//
//  1. It asks the other copies of the site at once, and takes the bytes that match our checksums as they arrive.
//  2. It takes their good blocks that have our version, for those of ours whose checksums are lost.
//  3. It does both with the peers. A peer's host adds its standbys' blocks where its own are not good. A clone then
//     asks the copies of the directory that it was cloned from, for bytes that match its checksums.
//  4. It asks the copies that lag or do not answer again, for [Timeouts].Wait. Later attempts do not wait for a copy
//     that has used that time up, until it has recovered.
//  5. It takes matching bytes from the copies that still lag. They come last, because our checksum may be outdated.
//  6. It rereads the blocks that are left, because a disk's error may pass.
//
// A block that cannot be written stays damaged, but the store serves the bytes that it got from memory.
//
// What is left stays known in the store, also after a restart, and [Repairer.Run] tries it again. It makes no copy
// faulty: the directory must stay writable so that it can be overwritten, and the copy may have the only good version
// of other blocks. Only a disk that keeps failing does; see [Tally.Failing].
//
// # Limits
//
//   - If a block's checksum is damaged while guests keep writing to its object, a copy that lags by more than
//     [Timeouts].Wait, such as a delayed replica, cannot repair the block.
//   - If a provisional checksum is damaged, or its block is partly written while it is bad, only a good block of another
//     copy repairs the block.
//   - After a journal reset, a block whose data and checksum are both damaged cannot be repaired, unless its object has
//     been written since the reset.
//   - If a disk accepts a repair but still returns the bad block, the read gets EIO.
//
// # Files
//
//	repairs    repairer.go image.go
//	           attempt.go parent.go
//	           config.go
//	reports    report.go tally.go
//	requests   serve.go source.go remote.go page.go
//	basics     damage.go delays.go permissions.go
package repair
