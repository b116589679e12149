// Package failover makes one site the primary of a scope, for `tidemark failover` and `tidemark failback`. It prints
// nothing.
//
// A [Move] works in rounds. Each looks at the sites (observe.go), derives every directory's next [Step] from what it has
// seen (decide.go), and sends the requests for those steps (run.go, steps.go):
//
//	only at the other site ──add─────────────┐
//	primary at both ──yield──> diverged ──resync──> syncing ──> lags by little ──switch──> primary here
//	primary nowhere ──promote──────────────────────────────────────────────────────────────────^
//
// No directory is switched before all of them have been ready for it. A recovery plan stops its guests at that point
// (guests.go).
//
// Where the operator has to choose a side, the report compares both and offers a command for each (choices.go,
// namesakes.go). A directory that another site has removed is skipped (removals.go). A replica that is known to differ
// is promoted only by force (differences.go).
//
// Nodes and space are checked before anything is given up (resources.go, standbys.go). A site without room for second
// copies can discard its old ones in turn (discard.go).
//
// # Failures
//
// A move stores nothing, and each request leaves the sites in a state that has a next step. So a second move continues a
// killed one, and may also run next to it. The sites are read one after the other, so a round can see a state that never
// existed. Therefore an obstacle counts only if two rounds in a row see it, and a directory is read again just before it
// is demoted or resynced.
//
// If a promotion fails, the other site gets an orderly promotion. That site asks this one for its consent, so the
// roll-back can neither make a second primary nor undo the promotion of another move.
//
// While a demoted directory cannot be promoted, the move demotes no further directories.
//
// # Limits
//
//   - If each site has replaced the other for some directories, a fail-back moves the directories in which this site was
//     replaced, and only reports the others.
//   - A move checks replicas at third sites only at its start, and only for directories that this site already has.
//   - If a node has taken over a replica and has never heard from the primary, the loss is unknown. If a replica has
//     restarted since its last contact with the primary, the move cannot state that no flushed write is lost.
//   - To deduct the writes that a gateway has resent, a fail-back needs the other site, both journals back to the split,
//     and at most 64 MiB written here since. After an operation such as a snapshot, every changed image becomes a
//     conflict image, even if all writes were resent.
package failover
