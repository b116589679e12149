// Package frontlog is the front log: a small file beside a directory's journal that answers flushes, and on request
// writes, without waiting for JetStream. It holds the same sealed messages as the journal, each in a frame (package
// ring), and belongs to the process that embeds NATS, which carries frames into their journals before it lets
// anybody in.
//
// # The ways of a message
//
//	past          append, answer          large messages, claims, operations; all while there is no ring, or it is full
//	journalFirst  append, frame, answer   while clients flush
//	frameFirst    frame, answer, append   in the mode [Answers], while clients wait for single writes
//
// The choice is in way.go. A message is flushed when it survives power loss: the ring is synced past it, and the
// journal past all that went by the ring before it. Safe stays what it was, synced in the journal. Only that is
// applied, and told to followers.
//
// # Invariants
//
//   - Messages reach the journal in order. One that is not in line waits until the line is empty, and is logged
//     before a later one is framed.
//   - An answered message is not given up. A full journal is tried until it takes it, beyond its limit. The line
//     outlives its directory, and the ring outlives the process.
//   - Nobody claims a tag behind frames. Whoever opens or removes a journal, at any node, has its front log closed
//     first, and again between reading the journal's end and claiming behind it.
//   - A ring takes frames only while the replica's metadata name it. They cease to when the journal has them all,
//     synced, or at the next opening for the receipt that says so.
//
// # When a step fails
//
//   - The ring cannot be made, written or synced: it is closed, and the journal's sync serves all flushes.
//   - The ring cannot be closed, as when the journal cannot be synced: nobody opens the journal until it can. When the
//     process ends first, the ring stays for the next start.
//   - The journal refuses an answered message for good: the ring is refused and kept, and the writer fails.
package frontlog
