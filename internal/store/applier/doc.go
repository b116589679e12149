// Package applier moves a directory's logged messages into its store. The owner of a directory and a follower both use
// it:
//
//	Logged ──> queue ──sync──> safe ──Apply──> store ──Checkpoint──> committed ──> trim
//	            │                                                      │
//	            └─ staged: served to readers from memory (owner)       └─ OnCommit
//
// The log is the stream of the directory's journal. A follower is a copy that follows it. A step is one message, or all
// the messages of a run.
//
// # Invariants
//
//   - Nothing is applied before the local log is synced past it. A follower appends to its log only messages that its
//     origin has reported safe.
//   - Messages are applied in log order, each exactly once. A message that the store rejects (a gap, another chain,
//     another version) stops the applier permanently.
//   - The messages of a run (one change of several entries) are applied as one step, once the last one is safe. A
//     message that interrupts a run makes it void. A checkpoint never falls inside a run, and readers never see part of
//     one. A log may end inside a run: [Applier.Drain] and [Applier.Replay] leave that queued.
//   - Several safe steps are applied at once, up to 8 MiB (1 MiB while clients are served), so that the store can merge
//     adjacent writes. No checkpoint falls between them either.
//   - At most [UnappliedBytesMax] is unapplied or reserved by [Applier.Reserve], where writers wait in order of
//     arrival. Readers of staged data use the same memory, not a second copy. Under a memory limit all appliers of
//     a process also share one pool (package memory).
//   - With a delay, a message stays only in the log until it is due. It is durably recorded as due before it is
//     applied, so that a reopened store knows which messages its files may partly contain (delay.go).
//   - A store that was not closed at a checkpoint recovers ([store.Store.Recovering]) until it has applied all that the
//     log held at the replay, or all that was due. It goes on recovering if the log has lost messages.
//   - A backlog (replayed after a restart, or announced by [Applier.SetSourceHead]) is written back while it is
//     applied, where that pays, and checkpointed along the way. Writeback commits nothing (see pacer).
//   - A mirrored copy writes back gently before a checkpoint is due, which is not later for that (spread.go).
//   - A commit position is published only after its checkpoint.
//   - The log is trimmed only below the position that every follower needs ([Positions]), and not while a follower is
//     being admitted ([Applier.BetweenTrims]).
//   - History ([Config.History]) is the part of the log that would otherwise have been trimmed. It counts towards no
//     limit of the log, and is trimmed, oldest first, before a writer would have to wait for its space.
//
// # When a step fails
//
// A failed sync, apply, writeback or checkpoint ends [Applier.Run] with the error, and fails every waiter. Nothing is
// retried on the same open files, because a page that failed to reach the disk may be lost without a second error. The
// host closes the store, reopens it at its last checkpoint, and replays the log.
package applier
