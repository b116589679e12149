// Package host has the code common to the two services that host directories: journal, which owns them, and replayer,
// which follows them. Start reading at [Service]. A follower is any copy that reads a journal here, a standby or a
// replica.
//
//	hosting       Directories, Directory       each runs on its own, and outlives the openings of its copy
//	              ReopenLoop                   opens the copy again after each failure
//	              Copy                         one opening: store, journal (its own or borrowed) and applier
//	              FencingToken                 the right to host a directory, until policy fences it
//	              Health                       the condition of a copy, as it is reported to policy
//	requests      Catalog, Journal, Conflicts  queries about images, snapshots and the journal
//	              Exports, ReadOnlyExport      images over NBD
//	              Contents                     images by request, for `image export` and copying clones
//	              Reporting, Metrics           the status of all directories of the service
//	followers     package followers            their positions, which limit trimming
//	              package source               lets them register, copy and verify
//	              Heads                        tells them how far the journal reaches
//	              JournalHolds                 delay trimming for a feature, while that costs writers nothing
//	lineage       RemoteCopy, SplitBrain       a peer's history, and where it diverged from this one
//	damage        Copy.Repairs, DamageWatch    repair bad blocks from other copies (package repair); report quarantines
//	              Service.WatchFiles           restore and report files that were deleted or replaced while open
//	jobs          Jobs                         those of the journal and of this copy, as one list
//	space         Compaction, Trash            reclaim what a copy no longer needs
//	              Copy.Ages                    how long the copy has had each position (package ages)
//	features      Feature, Service.Tasks       how all else plugs in; this package imports no feature
//
// # Idle directories
//
// A directory's background tasks poll every few seconds only while time alone can change the result: a follower lags,
// an image or a restore point is retained, a block is damaged. Otherwise they wait for [Directory.Wakeup]. Everything
// else that affects them must therefore notify it: a new mark of the applier, a fact about a follower or a peer, any
// request, a feed that ends or times out, a received head, a full journal, a new limit.
//
// # Invariants
//
//   - POSITIONS rejects a publish under a [FencingToken] once policy has stored a later fence. The host then stops,
//     regardless of its local state.
//   - A follower of a journal is registered durably before anything that it needs can be trimmed ([Service.Register],
//     [followers.Tracker.Needed]).
//   - Layers are not merged while a follower copies them ([Compaction.Pin]).
//   - Queries about images and snapshots are served from the settled copy, so they see every change that was
//     acknowledged before.
package host
