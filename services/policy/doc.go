// Package policy is the control plane of a site. It owns the map: which directories exist, which nodes host each of
// them and in which roles, the pools that contain them, and the sites that share a pool. In these packages "a policy"
// is one node's policy service, and "the log" is the site's control streams.
//
//	in   tidemark.pool.>       its own facts, and the site's identity
//	     tidemark.position.*.*.measured  DirectoryMeasured (from replayers)
//	     tidemark.position.*.*.condition CopyReported (from the host of a seat)
//	     tidemark.position.*.*           PositionCommitted, once any directory has a cluster configuration
//	     tidemark.directory.>  its own facts
//	     tidemark.instance.>   InstanceAdded, InstanceRemoved (from the notifier)
//	     tidemark.ack.>        AcquireAcknowledged, ReleaseAcknowledged (from the notifier)
//	     tidemark.api.*.*      requests; package api lists them
//	out  tidemark.position.>   PositionsFenced, PositionsSwept
//	     tidemark.pool.>       PoolCreated, PoolConfigured, MirrorEnabled, TokenCreated, PeerAdded, KeyInvited, …
//	     tidemark.directory.>  DirectoryCreated, DirectoryMapped, PromotionRequested,
//	                           ResyncRequested, DirectoryConfigured, TreeTracked, TreeScheduleSet, …
//	     tidemark.notify.NODE  AcquireRequested, ReleaseRequested
//	     tidemark.*.=snapshot.*, tidemark.*.=barrier.*  the snapshots of the four streams; see package compactor
//
// # Packages
//
// This package wires the parts together, and contains the controller, which publishes the decisions, the tree
// follower, the watcher of ends, and the sweeper of POSITIONS.
// The others are under internal/. Each imports only those below it:
//
//	compactor snapshots and purges of the control streams
//	command   operators' commands and queries: they record an intent, which the controller carries out
//	peering   tokens, joins, and contact with peers
//	remote    queries to peers and hosts
//	statelog  the folded state, its lock, and conditional appends to its streams
//	state     the state and all decisions, without I/O, locks or clock reads; read its comment first
//	timeouts  the time limits
//
// # Batches
//
// The controller decides on directories in batches. Later decisions of a batch see the mappings of earlier ones. The
// batch's facts go to their stream together, each on condition that its predecessor is the last message. If another
// writer was faster, the rest is decided again. A command waits for at most one batch. Directories whose owner is not
// settled come before those that only have work on standbys. A policy that sees another node's policy at work backs
// off; nodes whose names sort later back off longer.
//
// # Invariants
//
//   - A node gets an acquire for a seat only after every other possible host of that seat, or of another seat at that
//     node, has either released it quiesced (all its activity has stopped), or is gone and has its epoch fenced.
//   - A directory's epoch grows with each mapping of any seat, and every request carries the epoch of its seat. The
//     epoch outlives the directory: a later one with the same name continues from it, or from the floor once a snapshot
//     has dropped the directory. An acknowledgement counts only if it repeats a pending request exactly.
//   - A directory that the site owns is mapped as a slave only after a demoting release, so the journal records the end
//     of the ownership. The site owns it once an acquire as master is acknowledged. A demotion before that can map it
//     as a slave without such a release, if the node died before it acknowledged, or another policy requests the
//     acquire at the same time.
//   - Each fact that depends on the state is published on condition that the state includes the whole of its stream, so
//     two policies may run at once. A command is answered once its fact is durable and folded.
//   - A step is decided on a directory's facts as all streams had them at one point in time, never on a later fact of
//     one stream without an earlier one of another.
//   - An orderly promotion is proposed in the log before the other sites are queried, and a site reports its proposal
//     in every reply. So if two sites promote concurrently, at most one succeeds; both may be refused, and both can
//     retry. Every entry that another site has must have arrived here, because the demotion at the end of this site's
//     journal may not be the last one.
//   - A request that the log shows as made or acknowledged is never made again.
//   - A settled replica leaves a live node only for balance, never within the throttle, and no more replicas move than
//     an even spread needs.
//   - A copy that is or may be healthy loses its seat only while the configured number of other copies is healthy, and
//     its vote only while the configured number of other masters is.
//   - Only the hash of a token's secret is stored. The secret appears in no log line, error or fact.
//
// # Whole trees
//
// A site can follow everything that its peers have at and below a path. A path is marked as followed or not, and the
// nearest mark above a directory applies, so a subtree can be excluded. An offer is a directory name with the
// directories that peers have under it. A replica that is removed here stays out until an operator adds it, or the
// tree, again. All of this is folded from the log, and a pool's trees end with the pool.
//
//	peers ──listings──► offers ──► ClassifyOffer ──► DirectoryTracked, in batches
//	                                     └─────────► why not: logged once; always in `mirror available`
//
// Peers are polled periodically: sooner after a change, and less often if listing is slow. One request lists a pool.
// The history IDs that a peer's policy service does not know yet are requested one by one, where the decision depends
// on them. A tree adds exactly what `mirror add` would add by name. A peer's replica counts like its own directory, so
// trees extend through chains of sites. The exception is a directory that this site created and removed: it is not
// taken back from the remaining replicas, until a snapshot drops it after 256 later removals.
//
// # The end of a directory
//
// For a replica that no peer lists as its primary, policy asks the peers whether that history was removed. If so, it
// frees an empty copy, and records the end of any other. An ended replica is hidden from peers, is renamed when a new
// directory needs its name, and follows again if a peer revives its history. Decision 47 has the reasons.
//
// # When a step fails
//
//   - The service dies at any point: the next one folds the streams and decides the same, because the facts are the
//     only state. After DirectoryMapped, it publishes the acquire. After AcquireRequested, the notifier continues the
//     delivery.
//   - The log rejects a fact (full, unreachable): a command returns the error, and a step is decided again after 1 s on
//     the state at that time. If only the reply was lost, that state includes the fact.
//   - A replicated log is silent: for 5 s this counts as an election, and requests wait. After that, operators' queries
//     are answered from the last folded state and marked as such. Commands and peers' queries fail with no_quorum after
//     waiting 10 s. The controller waits.
//   - Another writer was faster: the service catches up and decides again.
//   - A node dies: the notifier records that. Its directories move to a live node, or are stalled until it returns. It
//     never acknowledges for its successor, because their incarnations differ.
//   - A node that was presumed dead continues: the log rejects its updates (see "Fencing" in package state). It
//     releases everything by itself, and returns as a new incarnation.
//   - The fence cannot be stored (POSITIONS is full, the log is unreachable): the directory stays in the state fencing
//     with its mapping, and the fence is retried after 1 s. No request is made meanwhile.
//   - The service dies between the fence and DirectoryFenced: the next one finds the fence and publishes the fact. A
//     policy that was paused for long may store a late fence that hits a successor in the same epoch. That host finds
//     itself fenced, and its node starts a new incarnation.
//   - A node with a copy is gone while the directory is removed: the directory is forgotten, and its name is free. When
//     the node returns, it gets a release that deletes its copy.
//   - An image is created while its directory is being removed as empty: the host checks again after it has closed the
//     directory, and refuses. The directory stays.
//   - The service dies between proposing and requesting a promotion: nothing is promoted, and the proposal expires
//     after 30 s. A proposal older than 15 s is not carried out.
//   - A peer does not answer a listing: existing replicas stay, and none of its new directories is added until it does.
//   - The other site dies during an import: it may already list this site as a peer. The import can be repeated with
//     the same token, and changes nothing twice.
//   - One policy removes a pool while another creates a directory in it: both can succeed, because the facts are in
//     different streams. The directory is listed, and is reachable again once the pool is recreated.
package policy
