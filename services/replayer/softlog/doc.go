// Package softlog stores the writes that a soft master has acknowledged and that its copy of the directory does not
// include yet. They are kept in a [Log], are read on top of the copy, and are delivered to the owner in order.
//
//	NBD ──> Device ──> Log ──synced──> Deliverer ──> owner ──> journal ──> the node's copy
//	          │         ^                 │                                     │
//	          │         └────outcomes─────┘                                     │
//	          └── reads: the log's writes on top of ────────────────────────────┘
//
// A write is undelivered until its outcome is stored, and then settled. It is retired once the copy has applied it, or
// at once if it was refused. A file is deleted when all its writes are retired.
//
// # Invariants
//
//   - For each object, a write names the state that its writer could read: the log's last write to the object, or else
//     the version in the copy. The owner accepts it only on exactly that state, so a write on top of a refused one is
//     refused too.
//   - The owner has no record of the sessions here, so it lets other clients write, roll back and restore. A session
//     therefore fails when it writes to an object that another client has changed since it began, unless the image is
//     shared.
//   - Only synced writes are delivered, and the owner may forget an outcome only once that is synced here.
//   - Each opening of the log numbers its writes in a new epoch. So a log that has lost its end, or comes from a
//     backup, never reuses a number that the owner has seen.
//   - A write refers to an earlier one only while that is undelivered. So the outcome that it needs comes after it in
//     the files, and these can be deleted oldest first.
//   - A refusal is stored as a loss before its outcome, so sessions fail before they can read the owner's data instead.
package softlog
