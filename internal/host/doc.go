// Package host is what the services that hold directories have in common, whether they
// own them (journal) or follow them (replayer). [Service] is where to begin.
//
//	what is held  Directories, Directory     each runs by itself, and outlives the openings of its copy
//	              Copy                       one opening: replica, journal (its own or borrowed) and tail
//	answers       Catalog, Journal, Conflicts  what images, snapshots and journal there are
//	              Exports, ReadOnlyExport    images over NBD
//	              SyncSource                 what a follower copies, compares and registers for
//	              Reporting, Metrics         how all directories of the service are
//	the right     Tenure                     to hold a directory: it ends when policy fences it
//	the journal   OpenJournal, Clients       its stream, and who still needs what of it
//	the history   HistoryOf, Holding, Parting  ours and a peer's, and where they parted
//	jobs          Jobs                       those of the journal and of this copy, as one list
//	the past      Past                       restore points within age and room; moments, and forks of them
//	space         Compaction                 gives back what a copy needs no more
//
// # Idle directories
//
// Those who look after a directory do so every few seconds only while time alone can change what they find: a
// client lacks something, an image or a restore point is kept, a place cannot be read. Otherwise they wait for [Directory.Stir]. So
// whatever changes their findings has to ring it: a mark of the tail, a word about a client or a peer, any request, a
// feed that ends or falls silent, a head that comes, a read that fails, a full journal, a new limit.
//
// # Invariants
//
//   - What is published in POSITIONS under a [Tenure] is refused by the log once policy has
//     stored a later fence; the holder then stops, whatever it believes of itself.
//   - A client of a journal is registered, durably, before anything that it needs can be cut
//     ([Service.Register], [Clients.Needed]).
//   - Layers are not merged while a follower copies them ([Compaction.Pin]).
//   - Whoever asks about images or snapshots is answered from the settled copy: it sees what
//     was answered to anybody before.
package host
