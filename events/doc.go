// Package events defines the messages that Tidemark's services exchange: one struct for each, named in the past tense,
// with its codec and the subjects and streams that carry it. Services never import each other. They share this package,
// and communicate over NATS JetStream.
//
// # Three kinds of records
//
//   - An [Entry] is one change of a directory's content, such as a write or a snapshot. Its payload is an [Event].
//     Entries are stored in the directory's journal, and every copy applies them in order. Start with entry.go.
//   - A [Fact] is an event of the control plane, such as a new pool or the assignment of a directory to a node.
//     Services rebuild their state by replaying (folding) the stored facts.
//   - A lifecycle event ([LifecycleNoted]) informs operators and webhooks. It is encoded as a fact, but no state
//     is folded from it. A host reads the newest one only to find out whether an alarm is still raised.
//
// # Position and chain
//
// A [Position] is the place of an entry in a directory's history. A [Chain] is a running 64-bit hash of the whole
// history up to it. Two copies are equal only if both agree: the same position with another chain means that they have
// diverged.
//
// # Two wire forms
//
// Every message is msgpack and begins with a format version and a kind, so that one decoder (and the decode command)
// can identify it.
//
//   - A fact is [version, kind, map]. The map's keys are the JSON names of the fields. Unknown keys are skipped, and
//     missing ones are zero. Facts are few and small.
//   - A journal message ([Batch], [TagClaimed]) is a flat array with a hand-written codec, because it carries every
//     byte that a client writes. See batch.go.
//
// # Hostile input
//
// Bytes from the bus never reach a reflecting decoder unchecked: [Unmarshal] first validates their lengths and depth
// (wire.go). The parser of journal messages checks each length against the input before it allocates.
package events
