// Package writer is the write path of a journal. It assigns each change its position, gathers changes into messages,
// appends them to the log, and hands them to the applier. It depends only on a log, a store and an applier.
//
// # The path of a change
//
//	Writer.Submit    submit.go    wait for a quorum (quorum.go) and reserve space (space.go); then, under the
//	                              lock, PLACE the change: position, previous versions, entry in the open batch
//	Writer.Run       publish.go   seal the oldest batch (chain), append it on condition of the log's last
//	                              sequence: LOGGED; hand it to the applier, which shows it to readers; acknowledge
//	front log                     a copy in the ring completes flushes and FUA writes: FLUSHED; without one they
//	                              wait until the log is synced: SAFE
//	Writer.Applied   applied.go   the store has the change: forget its versions, recycle the buffer
//
// The writes that fill a new image yield to the guests of the node, and need more free space (background.go).
//
// In a replicated log, a batch waits briefly for the requests that follow the last answers (gather.go).
//
// If the front log can acknowledge a change before the append, and the writer is idle, the submitter publishes the
// change itself. A steady stream of such changes shares messages (pieces.go).
//
// A request that exceeds one entry (changes.go) becomes a run, which is acknowledged when its last part
// is logged. Entries other than changes of data, and the claims of further tags, are in entries.go.
//
// # Invariants
//
//   - Entries are logged in the order in which they were placed, at consecutive positions. A claim is entry 0 of its
//     tag. When a tag runs out of entries, the writer claims the next one.
//   - Each change names the versions that its objects have immediately before it, counting all placed changes.
//   - At most one message is in flight, and each append names the sequence that it follows. Any other writer's append
//     therefore fences this one.
//   - A change is acknowledged only after it is logged, or the front log has taken it, and it is visible to readers.
//     Its callback is called exactly once.
//   - The parts of a run are consecutive and in one tag. A run that breaks off is void.
//   - A change waits for a quorum and for space before it is placed, so it never blocks a change that frees space.
//   - A position is reused only if the log has definitely refused its entry.
//
// # When a step fails
//
//   - The append finds another writer's entry, or a log that ends too early: nothing of the batch was stored. Run
//     returns the error, and all queued and later changes get it.
//   - A disk or the log is nearly full: changes wait before they are placed, for at most Timeouts.Full, and then fail
//     with ENOSPC. Discards and removals may use the reserve (package diskspace).
//   - The append finds the log full nevertheless: the batch waits while the log is trimmed, for at most Timeouts.Full.
//     Then its changes and all queued ones fail with ENOSPC, their positions are free again, and the writer continues.
//   - The append is not answered: package bus checks whether the log has the batch. With a single server, Run fails
//     after Timeouts.Append. A replicated log is waited for. After Timeouts.Quorum, new changes are refused, and placed
//     ones fail with an error which says that they may still take effect. Reads of their ranges wait, and then fail
//     too (undecided.go).
//   - The masters lack a quorum: changes wait, and are refused after Timeouts.Quorum. A flush concerns only
//     acknowledged changes, so it does not wait at the quorum gate.
package writer
