// Package frontlog is the front log: a small file next to a directory's journal that answers flushes, and optionally
// writes, without waiting for JetStream. The file is a ring buffer (package ring). It holds the same sealed messages as
// the journal, each in a frame; to frame a message is to write it there. It belongs to the process that embeds NATS,
// which replays the frames into their journals before it accepts clients.
//
// # The routes of a message
//
//	bypass        append, answer          large messages, claims, operations; all while there is no ring, or it is full
//	journalFirst  append, frame, answer   while clients flush
//	frameFirst    frame, answer, append   in the mode [Answers], while clients wait for single writes
//
// route.go makes the choice. On the route frameFirst, a stream of single writes is framed and answered in pieces, which reach the
// journal as one message (pieces.go).
//
// A message is flushed when it survives power loss: the ring is synced past it, and the
// journal past all earlier messages that bypassed the ring. Safe still means synced in the journal. Only safe messages
// are applied, and reported to followers.
//
// # Invariants
//
//   - Messages reach the journal in order. On the route frameFirst they wait for it in a queue. Any other message waits
//     until the queue is empty, and is in the journal before a later one is framed.
//   - An answered message is never dropped. The append to a full journal is retried, beyond its limit, until it
//     succeeds. The queue outlives its directory, and the ring outlives the process.
//   - No tag is claimed while frames are pending. Any node that opens or removes a journal closes its front log first,
//     and again between reading the journal's end and claiming after it.
//   - A ring accepts frames only while the store's metadata record its number. The number is cleared when the journal
//     has all frames, synced. If that fails, the ring leaves a receipt as proof, and the next opening clears the
//     number.
//
// # When a step fails
//
//   - The ring cannot be created, written or synced: it is closed, and the journal's sync serves all flushes.
//   - The ring cannot be closed, as when the journal cannot be synced: the journal cannot be opened until the ring is
//     closed. If the process ends first, the ring stays for the next start.
//   - The journal refuses an answered message permanently: the ring is refused and kept, and the writer fails.
package frontlog
