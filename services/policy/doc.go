// Package policy owns the map: which directories there are, which nodes hold each of
// them, and in which roles; the pools that they lie in, and the sites that share a pool.
//
//	in   tidemark.pool.>       its own facts, and the site's identity
//	     tidemark.position.*.*.measured  DirectoryMeasured (of the replayers)
//	     tidemark.position.*.*.condition CopyReported (of who holds a seat)
//	     tidemark.position.*.*           PositionCommitted, once a directory is to have copies
//	     tidemark.directory.>  its own facts
//	     tidemark.instance.>   InstanceAdded, InstanceRemoved (of the notifier)
//	     tidemark.ack.>        AcquireAcknowledged, ReleaseAcknowledged (of the notifier)
//	     tidemark.api.*.*      requests; package api lists them
//	out  tidemark.position.>   PositionsFenced
//	     tidemark.pool.>       PoolCreated, MirrorEnabled, TokenCreated, PeerAdded, …
//	     tidemark.directory.>  DirectoryCreated, DirectoryMapped, PromotionRequested,
//	                           ResyncRequested, DirectoryConfigured, TreeTracked, …
//	     tidemark.notify.NODE  AcquireRequested, ReleaseRequested
//
// # Seats
//
// The unit of the map is the seat: a node, a role and an epoch ([Mapping]). Every directory has the
// owner's seat, whose holder writes the site's journal, and which policy moves from node to node. A seat
// for a copy belongs to one node, from CopyMapped to CopyUnmapped or until the owner comes there. Each
// seat has its own requests, failures, fence and subjects ([events.SeatID]), so one that hangs or dies
// delays no other. Two things tie them together: a node has one folder for a directory, so it holds one
// seat at a time; and copies read the site's journal, so they let go before that is removed.
//
// Copies are given only to a directory with a ClusterConfigured, and that is refused while a node of an older
// version lives: it takes a copy's request for the owner's. See "Copies at several nodes".
//
// # The state of a directory
//
//	                     map, acquire                      promote, demote: release,
//	   ┌──────────────┐  ┌─────────────┐  acknowledged  ┌────────────┐  map, acquire  ┌───────────┐
//	──►│ unassociated ├─►│ associating ├───────────────►│ associated ├───────────────►│ shuffling │
//	   └──────┬───────┘  └──┬──────▲───┘                └─────┬──────┘                └─────┬─────┘
//	          │             │      └──────────────────────────┼─────────────────────────────┘
//	          │ remove      │ remove   the node starts again, │ remove
//	          │             │          dies: map elsewhere    │
//	          │             ▼                                 ▼
//	          │          ┌────────────────┐  released, copy deleted
//	          └─────────►│ disassociating ├─────────────────────────► forgotten
//	                     └────────────────┘
//
// Stalled is no state of its own: it is set where the next step needs a live node and
// there is none, and ends when one comes. The next desired state is the directory's
// [Intent] together with Removing: it can change at any time, and the step under way is
// acknowledged before the next one begins.
//
// A state is not stored. It is that of the owner's seat, and follows from the facts by the table
// below, which is [Decide]'s own (func table), read from the top: the first row that holds decides.
// "Asked" is a request that a live instance has not acknowledged; a "holder" was asked to acquire,
// has not let go, and lives; the "target" is the live instance that the seat names.
//
//	state           row                        when                                            then
//	fencing         fence                      a gone instance was asked to acquire            fence, DirectoryFenced
//	disassociating  removal asked              removing, anything asked                        wait
//	associating     acquire asked                                                              wait
//	shuffling       release asked                                                              wait
//	shuffling       stop a failed owner        its acquire failed, and another is the target   ReleaseRequested
//	unassociated    forgotten                  removed, and nobody is left who has it          nothing
//	disassociating  removal refused            it failed for good: not empty                   RemovalRefused
//	disassociating  copies let go first        removing, a copy's seat may be held             wait
//	disassociating  remove from holder         removing, a holder                              ReleaseRequested (remove)
//	disassociating  remove copy                removing, the mapped node lives                 ReleaseRequested (remove)
//	disassociating  remove other copy          removing, a node that had it before lives       ReleaseRequested (remove)
//	disassociating  forget                     removing                                        DirectoryForgotten
//	shuffling       superseded holder          a holder not the target, or replaced once       ReleaseRequested
//	shuffling       change of role refused     it failed for good                              RoleChangeRefused
//	associating     map again                  its epoch was fenced, the node lives anew       DirectoryMapped
//	shuffling       await the copy's seat      the target's node may hold it as a copy         wait
//	shuffling       demote                     owned, wanted as slave, held                    ReleaseRequested (demote)
//	shuffling       demote unheld              the same, not held, the target lives            ReleaseRequested (demote)
//	shuffling       place to demote            the same, another node lives                    DirectoryMapped (master)
//	shuffling       no node to demote          the same, stalled                               wait
//	shuffling       no node for the new role   mapped in another role, stalled                 wait
//	shuffling       let go of the old role     mapped in another role, held                    ReleaseRequested
//	shuffling       map in the new role        mapped in another role                          DirectoryMapped
//	shuffling       let go to resync           a replica, held, acquired before the request    ReleaseRequested
//	shuffling       hand over                  the owner is faulty or leaves, a voter is sound DirectoryMapped (take-over)
//	unassociated    await its node             its only copy is gone, and may soon be back     wait
//	unassociated    no node                    no target, no other node: stalled               wait
//	unassociated    map                        no target                                       DirectoryMapped
//	shuffling       rebalance                  a replica, held long enough, one node has less  DirectoryMapped
//	shuffling       return to a complete copy  a replica, nothing here, its primary unheard    DirectoryMapped
//	shuffling       prepare to leave           the only copy is at a retired node              ClusterConfigured
//	associated      held                       the target acknowledged this epoch              nothing
//	associating     return to the copy         a master failed, a newer copy is elsewhere      DirectoryMapped
//	associating     move elsewhere             a replica, 8 failures, another node lives       DirectoryMapped
//	associating     acquire                    otherwise                                       AcquireRequested
//
// Where the owner's seat has nothing to publish, the seats of copies are decided, each by this table
// (func copyTable):
//
//	state           row                        when                                            then
//	fencing         fence                      a gone instance was asked to acquire            fence, CopyFenced
//	associating     acquire asked                                                              wait
//	shuffling       release asked                                                              wait
//	disassociating  let go                     vacated or removing, a holder                   ReleaseRequested
//	disassociating  delete                     vacated, has files, enough others are sound     ReleaseRequested (remove)
//	unassociated    vacant                     vacated or removing                             nothing
//	shuffling       superseded holder          a holder not the target, or replaced once       ReleaseRequested
//	unassociated    await its node             no target                                       wait
//	associating     map again                  its epoch was fenced, the node lives anew       CopyMapped
//	associated      held                       the target acknowledged this epoch              nothing
//	shuffling       await the owner's seat     its node may hold it as the owner               wait
//	associating     acquire                    otherwise                                       AcquireRequested
//
// Where no seat has anything to publish, the seats themselves are changed (func arrangements), unless the
// outcome is absent. But for the first row, that takes a sound owner.
//
//	row                 when                                                     then
//	make a master       too few masters stay, a slave is sound                   CopyMapped (master)
//	give up a copy      one too many, and the rest is sound or it is not         CopyUnmapped
//	make a slave        a master too many; a former soft copy is needed          CopyMapped (slave)
//	add a copy          too few copies stay, a node has none                     CopyMapped (slave)
//	add a soft copy     its node has no seat                                     CopyMapped (soft master, soft slave)
//	move a copy         all is well, throttle over, a better zone or less load   CopyMapped (slave, replaces)
//
// A resync is asked for by a number that grows (ResyncRequested). Whoever holds the replica
// lets go of it, and is asked to acquire it again with that number; every later acquire
// carries it too, so that the node which has done it knows so, and one that has not does it,
// whatever died meanwhile. A promotion that is asked for afterwards ends the request.
//
// A request that failed is made again to the same instance after 1 s, doubling to 30 s; a
// new incarnation is asked at once. A promotion or demotion ends at the first failure
// that will not pass (split_brain, busy, …), or at the fifth of any kind: the directory
// then returns to the role that it had.
//
// # Placement
//
// Where a replica goes is decided by what the nodes have (placement.go, spread.go): to the live node
// with the least, of equals the one with fewer of the same pool, then the first by name. A
// node is given up for balance only by its surplus, to the node with the least, and only by
// a replica that is held, complete, and has been there for the throttle (300 s, or what
// PlacementConfigured says). The moment at which a throttle ends is known, so the service
// looks again then; nothing has to happen for it. A node's death ignores the throttle.
//
// A replica that is moved begins a new first sync. So while its holder does not hear the primary
// (DirectoryMeasured says so) it stays where its copy is (unheard.go): balance leaves it alone, and
// when its node is gone it goes to one that kept a complete copy, or waits for 15 minutes. Then another
// node takes it, and listens; should the first one return before anything was copied, it gets the
// replica back. A replica that was never complete waits for nobody.
//
// What counts is the number of directories, or the size or the write rate of each. Those are
// facts of the log: a holder tells what its copy amounts to when that has doubled or halved,
// once in 10 minutes at most (DirectoryMeasured). A move must leave its node heavier than the
// one it goes to by a fifth of the mean; so no wavering of a measure moves anything back.
//
// A move is one mapping: DirectoryMapped says the new intention first, then the old node is
// asked to let go, and when it has done so, quiesced, the new one is asked to acquire. So the
// log always names the last intended owner, whatever dies in between.
//
// A master is never moved for balance: its data lies at its node. When that dies it goes to a
// node that has a copy too, if there is one, else to any: that opens it only if the journal
// still holds all of it, and gives it back as soon as a node with a copy lives. In a cluster it first waits
// 30 s for a node that fell silent, whose sessions can go on if it was only paused.
//
// A node that a replica has left keeps its copy, as long as the directory is there: it is the
// only one that is complete until the new one is, and when the replica comes back it goes on
// from there, if it still fits the site's journal; else it is served until a new one has taken
// its place, as by a resync (AcquireRequested.Elsewhere). The new one is prepared beside the
// site's journal, which stays that of the old one until then. So when the primary is lost
// while a replica moves, a promotion with force maps the directory to the node of the complete
// copy; of those that hold as much, to one of which no image was set aside. What a copy is its node tells before anybody hears that it holds the directory, and the
// journal service promotes no other: if the map knew less, the promotion goes on to the next copy,
// or is refused. When the directory is removed, every node that has a copy deletes it.
//
// Such an old copy is shown with the directory. An operator may have it deleted: policy asks the
// node by a release with Discard, which says nothing about who holds the directory, is made
// once, and is waited for by nobody but the command. The node decides, after it has asked the
// holder (package replayer).
//
// # Copies at several nodes
//
// The nodes with a seat are the directory's members (members.go). One is gone, pending until it holds its seat, or
// what this incarnation has reported: absent, sound or faulty. Acquires that keep failing make it faulty too. A
// member leaves if its node is retired or is to have a soft copy, if another copy was seated to replace it, or if
// it has been gone or faulty for 10 minutes. It keeps its seat until enough others are sound; where no node is to
// spare, for ever. Only a node that is retired and gone loses it at once. A former member deletes its files when it
// is asked to, and is no client of the journal from then on; for one that is gone the owner stops waiting by itself.
//
// The outcome is that of package quorum over the members (verdict.go), with as many masters as are asked for and
// have a seat. QuorumChanged says it before any other step, when it or its reason is another; never wait, and
// never for a single master. Positions have no part in an outcome, so a commit position causes no decision.
//
// When the owner is gone (takeover.go), its seat goes to the sound master with the highest commit position, also
// below the quorum. Until there is one the directory is stalled; the rules for a single copy apply only when the
// owner's node is lost and no master or slave is sound. A slave does not take over: it is made a master when one is
// lost. Nodes that started after the owner went wait 5 s for it. A live owner gives way only if it is faulty or
// leaves, and from the third fault in a row on after a pause of 15 to 30 s. The same DirectoryMapped gives the old
// owner's node the seat of a master copy.
//
// A retired node is given nothing. A directory with one master leaves it as any other: by way of a second copy.
//
// # Many at a time
//
// Directories are decided about in batches. What a batch maps, its later decisions see; its
// facts go to their stream together, each on the condition that the one before it is the last
// message. Where another writer was faster, the rest is decided again. A command waits for
// one batch at most. Directories whose owner is not in its place come before those that only
// have copies to see to. Of the policies of several nodes, one that sees another at work leaves it
// to that one, for longer the later its node's name comes (rivals.go).
//
// # Invariants
//
//   - A node is asked to acquire a seat only when every other instance that may hold it, or
//     another seat at that node, has let go, quiesced, or its incarnation is gone and its epoch fenced.
//   - The epoch of a directory grows with each mapping of any seat, and every request carries
//     that of its seat. It outlives the directory: one that is created under the same name later
//     goes on from there. An acknowledgement counts only if it repeats an open request exactly.
//   - A directory that the site owns is mapped as a slave only after a release that
//     demoted it: the end of the ownership stands in the journal. The site owns it once an
//     acquire as master is acknowledged. A demotion before that can map it as a slave without
//     such a release: if the node died before it acknowledged, or another policy asks it to
//     acquire at that moment.
//   - Each fact that depends on the state is published on the condition that the state is
//     the newest of its stream; two policies may run. A command is answered when its fact
//     is durable and folded.
//   - A step is decided on what the streams held of the directory at one moment, never on
//     a later fact of one stream without an earlier one of another.
//   - An orderly promotion is proposed in the log before the other sites are asked, and a
//     site that has proposed one says so to who asks. So of two sites that promote at a
//     time at most one does; both may be refused, and both can try again. All that another
//     site has of the directory must be here: the demotion that the journal ends with here
//     may not be the last one.
//   - What the log shows as requested or acknowledged is never requested again.
//   - A replica that is held leaves a node that lives only for balance, never within the
//     throttle, and never more of them than an even spread needs.
//   - A copy that is or may be sound loses its seat only while as many others are sound as are asked
//     for, and its vote only while as many other masters are.
//   - Of a token's secret only the hash is kept. It is in no log line, error or fact.
//
// # Fencing
//
// An instance that is gone by INSTANCES, and was asked to acquire a directory that it has not
// let go of, may be dead, or may only have been stopped, and go on at any instruction. So
// before the directory is given on, in this order:
//
//	POSITIONS    PositionsFenced  at tidemark.position.DIRECTORY.holder.fence, with the epoch
//	             in which it was asked, over the newest one, which has a lower epoch
//	DIRECTORIES  DirectoryFenced  the same epoch; the state folds only this
//	DIRECTORIES  DirectoryMapped  a higher epoch; to the same node if it lives anew
//
// A holder publishes its commit positions on the condition that the fence which it knows is
// the newest of its subject (package host, Tenure). So from the first message on, the log
// itself refuses every word of an assignment up to that epoch, and the holder learns it from
// the refusal; what stands there of it was stored before. One fence covers all earlier
// epochs of its seat, hence whoever was fenced before, and no other seat: a copy's fence names its
// node, stands at DIRECTORY@NODE, and is followed by CopyFenced and CopyMapped.
//
// A replica's holder writes nothing else that others rely on: its copy is its own, and what it
// appends to the site's journal is refused once its successor has appended. A primary's
// holder is fenced in two steps. The fence keeps it from claiming a tag: it asks at each
// claim, after it knows the end that it claims behind. Its successor's claim, which comes
// later, takes the right to append from it. Until that claim it may still acknowledge
// writes, which its successor then finds behind its own end; from then on the journal
// refuses it. So at each moment one may write, and never two.
//
// # Directories of one name
//
// Sites that share a pool may have unrelated directories of one name. A replica is of one of them, by its
// history (namesake.go): an operator says which where that is not clear, every acquire carries it, and only a
// resync that names a site changes it. The others have no say in its promotion.
//
// # Clones
//
// A directory can begin as a moment of another one (clone.go). It shares that one's files, so until it has been
// opened it is mapped to the node that held its source and to no other, it is not demoted, and its source is not
// removed. Every acquire names the source; the journal service builds the copy, and may take as long as it needs.
//
// The clone of a replica is a drill. Peers are not told of it when they list a pool. A drill, a clone that was never
// opened, and with force any clone, is removed with all that it holds, unless an NBD client has it open.
//
// # Whole trees
//
// A site can follow everything that its peers have at a path and below (tree.go). What was said last of the nearest
// path above a directory counts, so a part can be left out of a tree. A directory that is removed here stays out,
// until somebody adds it or the tree anew. All of this is folded from the log; a pool's trees end with the pool.
//
//	peers ──what they have──► survey ──► offer ──► judge ──► DirectoryTracked, many at a time
//	                                                 └─────► why not: the log, once; `mirror available`, always
//
// Peers are asked again and again (treefollow.go), sooner after a change, and for no more than a twentieth of the time.
// One question lists a pool. Which of several directories of a name is meant is asked for each only where peers of the
// first release do not say it with the list, and where that decides something. What is followed by itself is what
// `mirror add` would follow by name. A peer's replica is as good as its own, so trees lead through chains of sites;
// only what this site has removed where it came from is not taken back from replicas that are left.
//
// # Peers, and what is no loop
//
// What flows between sites is directories, and each has one primary, which follows nobody.
// So peers may form any graph: both ways (rx-tx is the default), chains, rings. Two that
// follow each other only wait for whoever is primary, and any of several peers can be
// primary of a directory. Refused is only what cannot be told apart: a pool as its own
// peer, whatever its token says, a site that is a peer of the pool already, and two sites
// of one name. An import that adds the other direction to a peer that receives only makes
// that both ways.
//
// A pool may have another name at a peer (poolname.go), and may follow another pool of its own site
// (samesite.go). Such a copy keeps off the node of its original, and is never promoted.
//
// Each policy greets every peer that has an address about once a minute (peertend.go): it says where this site
// is reached, hears whether it is reached there, and which pools the other one has ended. A removed peer stays
// in Departed until it knows, and so do the peers of a removed pool. A farewell names the token that brought the two together, so an old one does not
// end what a new token began.
//
// A site whose NATS is a cluster gives the addresses of all its nodes as one list, in tokens and greetings alike
// (peeraddress.go). A peer takes a list that has an address in common with the one that it knows.
//
// An import asks the other site first and adds the peer last. Cut short anywhere, it is made
// again with the same token, and adds nothing twice.
//
// Mirroring is turned off with everything in place: peers, map and copies stay. Replicas
// stand still at a site where it is off, and go on when it is on again.
//
// # When a step fails
//
//   - The service dies anywhere: the next one folds the streams and decides the same; the
//     facts are the only state. Between DirectoryMapped and AcquireRequested, the acquire
//     follows; between AcquireRequested and its acknowledgement, the notifier goes on.
//   - The log refuses a fact (full, unreachable): a command is answered with the error, a
//     step is tried again after 1 s on the state as it is then. If only the answer was
//     lost, the state shows the fact.
//   - A replicated log is silent (silence.go): for 5 s that is an election, and requests wait. From then on
//     an operator's questions are answered from the state as it was folded last, marked as that; commands
//     and the questions of peers end with no_quorum when they have waited for 10 s. The steering waits.
//   - Another writer was faster: the state is caught up and the decision made again.
//   - A node dies: the notifier says so; its directories go to a live node, or are stalled
//     until it comes back. It never acknowledges for its successor: incarnations differ.
//   - A node that was taken for dead goes on: the log refuses what it says, see Fencing. It
//     lets go of everything by itself, and comes back as a new incarnation.
//   - The fence cannot be stored (POSITIONS is full, the log is unreachable): the directory
//     stays fencing, mapped as it was, and it is tried again after 1 s. Nobody is asked for
//     anything meanwhile.
//   - The service dies between the fence and DirectoryFenced: the next one finds the fence,
//     and says so. A fence by one that was stopped for long, and hits who came since in the
//     same epoch: that one finds itself fenced, and its node begins anew.
//   - A node with a copy is gone while the directory is removed: the directory is
//     forgotten, and its name is free. When the node comes back, it is asked to let go of
//     its copy and to delete it.
//   - An image is created while its directory is removed because it is empty: who holds the
//     directory looks after it has let go of it, and refuses; the directory stays.
//   - The service dies between a proposed promotion and its request: nothing is promoted,
//     and the proposal counts for nothing after 30 s. One older than 15 s is not carried out.
//   - A peer does not say what it has: what is followed stays, and nothing new of it is added until it does.
//   - The other site dies in an import: it may list us as a peer already; the import is
//     repeated with the same token and changes nothing twice.
//   - A pool is removed at one policy while a directory is created in it at another: both
//     can succeed, since they are facts of two streams. The directory is listed, and is
//     reachable again once the pool is created again.
//
// # Files
//
// [Service] wires and runs parts that have one job each, and share the state through the ledger. A file
// uses only its own row and those below. The last two rows are pure: no I/O, no lock and no clock.
//
//	the service          policy.go
//	steering             effects.go fences.go stale.go rivals.go
//	following trees      treefollow.go treerequest.go
//	greeting peers       peertend.go peergreet.go peerleave.go peermove.go peercontact.go
//	peer commands        peers.go join.go token.go peeraddress.go
//	role commands        promote.go consent.go
//	directory commands   directories.go following.go journalsettings.go placing.go cloning.go
//	cluster commands     clustering.go softlogs.go
//	pool commands        pools.go
//	queries              queries.go
//	asking peers         ask.go treeask.go
//	the ledger           ledger.go silence.go clock.go metrics.go timeouts.go
//	descriptions         describe.go summary.go
//	state and decisions  state.go mapping.go assignments.go names.go settings.go decide.go view.go
//	                     seat.go facts.go fencing.go roles.go copies.go discard.go placement.go
//	                     spread.go unheard.go peerstate.go poolname.go samesite.go namesake.go
//	                     tree.go treeoffer.go clone.go synchronous.go clusterstate.go clusterrules.go members.go
//	                     verdict.go takeover.go arrange.go
package policy
