// Package softlog is what a soft master keeps of a directory: the writes that were answered at its node and that its
// copy does not show yet. They lie in a [Log], are read on top of the copy, and are delivered to the owner in order.
//
//	NBD ──> Device ──> Log ──synced──> Courier ──> owner ──> journal ──> the node's copy
//	          │         ^                 │                                   │
//	          │         └────outcomes─────┘                                   │
//	          └── reads: the log's writes on top of ──────────────────────────┘
//
// A write is undelivered until its outcome is stored, then settled, and retired once the copy has applied it, or at
// once if it was refused. Files go when all their writes are retired.
//
// # Invariants
//
//   - For each object a write names what its writer could read there: the log's last write to the object, or else
//     the version in the copy. The owner takes it only on exactly that, so a write on top of a refused one is refused.
//   - The owner knows of no session here, so it lets others write, roll back and restore. A session therefore fails
//     at a write to an object that another has changed since it began, unless the image is shared.
//   - Only what is synced is delivered, and the owner may forget an outcome only when that is synced here.
//   - Each opening of the log numbers its writes in a new line. So a log that has lost its end, or comes from a backup, never
//     uses a number that the owner has seen for another write.
//   - A write names an earlier one only while that is undelivered. So the outcome that it needs lies behind it in
//     the files, and these can go from the oldest on.
//   - A refusal is stored as a loss before its outcome, so sessions fail before they can read what the owner has instead.
//
// # Files
//
//	sessions    device.go
//	delivery    deliver.go batch.go
//	the log     log.go settle.go open.go
//	its parts   overlay.go
//	on disk     record.go segment.go
package softlog
