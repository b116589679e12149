// Package lineage compares two histories of a directory by their tags and ends.
//
// A history is a chain of tags: each claim names the mark (position and chain) of the last entry that it continues. The
// tags and ends of two sides, ours (this copy's) and theirs, are enough to decide which may follow the other:
//
//	theirs passes through our end    lagging   we may follow
//	ours passes through their end    ahead     they may follow
//	both                             same
//	neither                          diverged  a split brain, from the last common mark on
//	the deciding tags are forgotten  unknown   no split brain: sync again
//
// # Rules
//
//   - Positions alone never decide. Two claims are the same only if their chains are, and the same position with
//     another chain is another history.
//   - A tag has one writer and one history, so within the same claim the greater position is later. Writers maintain
//     that invariant and tags cannot prove it, so this comparison is preliminary. The journal has the final say,
//     because each of its messages carries the chain.
//   - A copy has the tags from the first one that it received. It is unknown whether it includes earlier marks, unless
//     a known mark decides that.
//   - Claims without entries make histories diverge like any other message, but dropping them loses nothing. [Decide]
//     determines what a copy does about a source.
//
// The package does no I/O and is independent of sites.
package lineage
