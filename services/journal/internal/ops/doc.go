// Package ops executes operations: the changes of a directory other than writes of data. It has the [Runner], the
// operations on images and snapshots, the owner's checks, and the import of exported events.
//
// # The path of an operation
//
//	Images, Snapshots    turn a request into an intent
//	Runner.Run           takes the operation lock; a bounded queue waits for it
//	Checks, store.Check  validate the intent; the store returns the versions that it builds on
//	OperationStarted     logged and safe
//	OperationFinished    logged and safe; applying it makes the intent take effect
//	lifecycle event      queued, and not waited for
//
// There are three levels of [Isolation]. A snapshot is Ordered. A resize, a rollback, a removal and a change of
// features are Exclusive. Most others are Shared.
//
// # The order of commits
//
// The rules of librbd hold as follows:
//
//   - Log before data, and no operation before earlier I/O is persisted: a store changes only by applying safe entries
//     in log order, and an entry applies only to exactly the versions that it names. Replaying I/O across a snapshot or
//     a resize therefore changes nothing, and positions need not be persisted before an operation. A checkpoint still
//     precedes one that destroys data, which bounds the replay after a crash.
//   - A blocking operation's finish follows its start: by position (Ordered) or by a pause (Exclusive).
//   - Start and finish are committed together: a checkpoint between them stores the operation as unfinished, which
//     loses nothing.
//   - The position is flushed after an operation: a checkpoint follows soon.
//   - Replay is idempotent because of the exact versions, without a list of errors to ignore. Only imports have such a
//     list, since they log new entries for the events of another journal.
//
// # When a step fails
//
//   - The directory closes or crashes between start and finish: [Runner.Recover] finishes the operation, before
//     requests are served and before a demotion. It takes effect if store.Check still allows it. Otherwise its finish
//     records the error.
//   - The finish fails, as in a full log: a finish with that error is logged before any later entry, as
//     soon as there is space.
//   - The image of a deleted volume cannot be removed after its last snapshot: it stays until a driver removes it.
//   - The finish cannot be applied: the writer rejects all further changes.
package ops
