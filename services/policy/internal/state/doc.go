// Package state is the pure core of the policy service: the [State] that is folded from a site's facts, the decisions
// that follow from it ([Decide]), and its descriptions for the API. It does no I/O, takes no lock and reads no clock.
// Package policy lists the invariants that the decisions maintain.
//
// # Seats
//
// The unit of the map is the seat: a node, a role and an epoch ([Mapping]). Every directory has the owner's seat, whose
// host writes the site's journal, and which policy moves between nodes. A standby's seat belongs to one node, from
// CopyMapped until CopyUnmapped or until the owner moves there. (In the names of seats and their facts, Copy means a
// standby.) Each seat has its own requests, failures, fence and subjects ([events.SeatID]), so one that hangs or dies
// delays no other. Two things couple the seats. A node has one folder for a directory, so it hosts one seat at a time.
// Standbys read the site's journal, so they release their seats before the journal is removed.
//
// Only a directory with a ClusterConfigured gets standbys. An instance is one service of one node, and an incarnation is
// one run of an instance, from joining until it is gone.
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
// Stalled is not a state of its own. It is set while the next step needs a live node and there is none. The desired
// state is the directory's [Intent] together with Removing. It can change at any time, but the step in progress is
// acknowledged before the next one begins.
//
// The state is not stored. It is that of the owner's seat, and follows from the facts by the table below (func table):
// the first matching row decides. A request is "pending" until its live instance acknowledges it. A "host" has received
// an acquire and has not released the seat; except in the row "fence", only live hosts count. The "target" is the live
// instance that the seat is mapped to.
//
//	state           row                        when                                            then
//	fencing         fence                      a host is gone and not fenced yet               fence, DirectoryFenced
//	disassociating  removal pending            removing, any request pending                   wait
//	associating     acquire pending                                                            wait
//	shuffling       release pending                                                            wait
//	shuffling       stop a failed owner        its acquire failed, and another is the target   ReleaseRequested
//	unassociated    forgotten                  removed, and no live node has it                nothing
//	disassociating  removal refused            it failed permanently: not empty                RemovalRefused
//	disassociating  copies release first       removing, a standby's seat may have a host      wait
//	disassociating  remove from host           removing, a host                                ReleaseRequested (remove)
//	disassociating  remove copy                removing, the mapped node is alive              ReleaseRequested (remove)
//	disassociating  remove other copy          removing, another live node has a copy          ReleaseRequested (remove)
//	disassociating  forget                     removing                                        DirectoryForgotten
//	shuffling       superseded host            a host is not the target, or was replaced       ReleaseRequested
//	shuffling       change of role refused     it failed permanently                           RoleChangeRefused
//	associating     map again                  its epoch is fenced, the node has restarted     DirectoryMapped
//	shuffling       await the copy's seat      the target's node may host it as a copy         wait
//	shuffling       demote                     owned, wanted as slave, acquired                ReleaseRequested (demote)
//	shuffling       demote unheld              the same, not acquired, the target is alive     ReleaseRequested (demote)
//	shuffling       place to demote            the same, another node is alive                 DirectoryMapped (master)
//	shuffling       no node to demote          the same, stalled                               wait
//	shuffling       no node for the new role   mapped in another role, stalled                 wait
//	shuffling       release the old role       mapped in another role, a host                  ReleaseRequested
//	shuffling       map in the new role        mapped in another role                          DirectoryMapped
//	shuffling       release to resync          a replica, acquired before the request          ReleaseRequested
//	shuffling       hand over                  the owner is faulty or leaving, a voter exists  DirectoryMapped (take-over)
//	unassociated    await its node             its only copy is gone, and may soon be back     wait
//	unassociated    no node                    no target, no other node: stalled               wait
//	unassociated    map                        no target                                       DirectoryMapped
//	shuffling       rebalance                  a replica, throttle over, a node has less load  DirectoryMapped
//	shuffling       return to a complete copy  a replica, empty here, primary unreachable      DirectoryMapped
//	shuffling       prepare to leave           the only copy is at a retired node              ClusterConfigured
//	associated      held                       the target acknowledged this epoch              nothing
//	associating     return to the copy         a master failed, a newer copy is elsewhere      DirectoryMapped
//	associating     move elsewhere             a replica, 8 failures, another node is alive    DirectoryMapped
//	associating     acquire                    otherwise                                       AcquireRequested
//
// If the owner's seat has nothing to publish, each standby's seat is decided by this table (func copyTable):
//
//	state           row                        when                                            then
//	fencing         fence                      a host is gone and not fenced yet               fence, CopyFenced
//	associating     acquire pending                                                            wait
//	shuffling       release pending                                                            wait
//	disassociating  release                    vacated or removing, a host                     ReleaseRequested
//	disassociating  delete                     vacated, has files, enough others are healthy   ReleaseRequested (remove)
//	unassociated    vacant                     vacated or removing                             nothing
//	shuffling       superseded host            a host is not the target, or was replaced       ReleaseRequested
//	unassociated    await its node             no target                                       wait
//	associating     map again                  its epoch is fenced, the node has restarted     CopyMapped
//	associated      held                       the target acknowledged this epoch              nothing
//	shuffling       await the owner's seat     its node may host it as the owner               wait
//	associating     acquire                    otherwise                                       AcquireRequested
//
// If no seat has anything to publish, the set of seats is changed (func arrangements), unless the quorum outcome is
// absent. All rows but the first need a healthy owner.
//
//	row                 when                                                     then
//	make a master       too few masters stay, a slave is healthy                 CopyMapped (master)
//	give up a copy      one too many, and it is broken or the rest is healthy    CopyUnmapped
//	make a slave        a master too many; a former soft copy is needed          CopyMapped (slave)
//	add a copy          too few copies stay, a node has none                     CopyMapped (slave)
//	add a soft copy     its node has no seat                                     CopyMapped (soft master, soft slave)
//	move a copy         all healthy, throttle over, a better zone or less load   CopyMapped (slave, replaces)
//
// A resync request has an increasing number (ResyncRequested). The host releases the replica and acquires it again with
// that number. Every later acquire carries it too, so a node can determine whether it has done that resync, whichever
// process died meanwhile. A later promotion cancels the request.
//
// A failed request is repeated to the same instance after 1 s, doubling to 30 s. A new incarnation gets it at once. A
// promotion or demotion ends at the first permanent failure (split_brain, busy, …) or the fifth of any kind, and the
// directory returns to its previous role.
//
// # Placement
//
// A replica goes to the least loaded live node. Ties go to the node with fewer directories of the same pool, then to
// the first name. Balancing moves only a node's surplus, only to the least loaded node, and only replicas that are
// settled, complete, and have been at their node for a minimum time, the throttle (300 s, or as in
// PlacementConfigured). The end of a throttle is a wake time, so it needs no fact. The throttle does not apply when a
// node dies.
//
// A moved replica starts a new first sync. So while its host cannot reach the primary (see DirectoryMeasured), it stays
// with its copy. Balancing skips it, and if its node is gone it goes to a node with a complete copy, or waits for 15
// minutes. Then another node takes it and waits for the primary. If the first node returns before anything was copied,
// it gets the replica back. A replica that was never complete does not wait.
//
// Load is the number of directories, or their sizes or write rates. These come from the log: a host reports a measure
// when it has doubled or halved, at most once in 10 minutes (DirectoryMeasured). A move must leave its source heavier
// than its destination by a fifth of the mean, so that a fluctuating measure moves nothing back.
//
// A move is one mapping. DirectoryMapped records the new intent first. Then the old node gets a release, and once it
// has acknowledged that as quiesced, the new node gets an acquire. So the log always names the last intended owner,
// whichever process dies in between.
//
// A master is never moved for balance, because its data is at its node. If that node dies, the master goes to another
// node with a copy or, failing that, to any node. That node can open it only if the journal still has its whole
// history, and hands it back as soon as a node with a copy is alive. In a cluster, the master first waits 30 s for a
// silent node, whose sessions can continue if it was only paused.
//
// A node retains its copy after a replica has moved away, for as long as the directory exists. It is the only complete
// copy until the new one is complete. If the replica returns, it continues from that copy if the copy still matches the
// site's journal. Otherwise the copy is served until a new one replaces it, as in a resync
// (AcquireRequested.Elsewhere). The new copy is staged separately, and the site's journal stays that of the old copy
// until then. So if the primary is lost during a move, a forced promotion maps the directory to the node with the
// complete copy. Among copies at the same position it prefers one without quarantined images. A node reports its copy's
// completeness before it acknowledges the acquire, and the journal service promotes only a complete copy. If the map's
// information was outdated, the promotion moves on to the next copy or is refused. When the directory is removed, every
// node deletes its copy.
//
// Such an old copy is listed with the directory, and an operator may have it deleted. Policy then sends the node a
// release with Discard. That release does not affect the seats, is not repeated, and only the command waits for it. The
// node makes the final decision, after it has queried the current host (package replayer).
//
// # Copies at several nodes
//
// The nodes with a seat are the directory's members. A member is gone, or pending until it has acquired its seat, or in
// the condition that its current incarnation reported: absent, healthy ("sound" in the API) or faulty. Repeatedly
// failing acquires also make it faulty, and so does a failing disk if the others have a quorum without it.
// A member is leaving if its node is retired or is configured for a soft copy, if
// another copy was mapped to replace it, or if it has been gone or faulty for 10 minutes. It keeps its seat until
// enough others are healthy, which is for ever if there is no spare node. Only a node that is retired and gone loses
// its seat at once. A former member deletes its files on request, and is then no longer a follower of the journal. If
// it is gone, the owner stops waiting for it by itself.
//
// The quorum outcome is that of package quorum over the members, counting the configured masters that have a seat. When
// the outcome or its reason changes, QuorumChanged is published before any other step, except for the outcome wait and
// for a single master. Positions do not affect the outcome, so a commit position triggers no decision.
//
// When the owner is gone, its seat goes to the healthy master with the highest commit position, even without a quorum.
// Until there is one, the directory is stalled. The rules for a single copy apply only if the owner's node is lost and
// no master or slave is healthy. A slave does not take over; it becomes a master when one is lost. Nodes that started
// after the owner was lost wait 5 s for its return. A live owner is replaced only if it is faulty or leaving, and from
// the third consecutive fault only after 15 to 30 s. The same DirectoryMapped gives the old owner's node a standby's
// seat, as a master.
//
// The fact that adds a directory has the mirror defaults of its trees, so no crash can part the two, and no later default
// reaches it. The decision "apply the default" publishes them as a DirectoryConfigured, which the hosts read.
//
// A directory gets its pool's default number of masters with the fact that adds it, and keeps that default until an
// operator chooses a number. Meanwhile the decision "apply the default" publishes a ClusterConfigured whenever the
// nodes of the site, less those that slaves and soft copies need, allow another number. Nodes that are down count, so a
// failure never shrinks the number. Everything else acts only on that fact.
//
// A retired node gets no new seats. A directory with a single copy there first gets a standby at another node, which
// then takes over.
//
// # Fencing
//
// A host that INSTANCES shows as gone may be dead, or may only be paused and resume at any instruction. So before its
// seat is reassigned, policy publishes, in this order:
//
//	POSITIONS    PositionsFenced  at tidemark.position.DIRECTORY.holder.fence, with the epoch of the
//	                              host's acquire, replacing the latest fence, which has a lower epoch
//	DIRECTORIES  DirectoryFenced  the same epoch; the state folds only this
//	DIRECTORIES  DirectoryMapped  a higher epoch; to the same node if it has restarted
//
// A host publishes its commit positions on condition that the fence it last read is still the latest on that subject
// (the fencing token of package host). So from the first of these messages on, the log itself rejects every update of
// an assignment up to that epoch, and the rejection informs the host. Any update that is in the log was stored before
// the fence. A fence covers all earlier epochs of its seat, and so all earlier hosts, but no other seat. A standby's
// fence names its node, is stored at DIRECTORY@NODE, and is followed by CopyFenced and CopyMapped.
//
// A replica's host writes nothing else that others rely on: its copy is its own, and the site's journal rejects its
// appends once its successor has appended. A primary's host is fenced in two steps. The fence stops it from claiming a
// tag, because it checks the fence at each claim, after it has read the end of the log. Its successor's later claim
// then takes away its right to append. Until that claim it may still acknowledge writes, which the successor finds
// after the end that it had read. From then on the journal rejects them. So there is never more than one writer.
//
// # Directories of one name
//
// Sites that share a pool may have unrelated directories of one name. A replica follows one of them, identified by its
// history: an ID that all copies of one directory share. An operator chooses where that is ambiguous, every acquire
// carries the history, and only a resync that names a site changes it. The other directories play no part in the
// replica's promotion.
//
// # Clones
//
// A directory can start from a point in time of another one, or from one of its snapshots. It shares the source's files,
// so until it has been opened it is mapped only to the source's node, it cannot be demoted, and its source cannot be
// removed. Every acquire names the source. The journal service builds the copy, without a time limit.
//
// The clone of a replica is a drill, and is omitted when peers list a pool. A drill, a clone that was never opened, and
// with force any clone, is removed with all its images, unless an NBD client has it open.
//
// # Snapshots
//
// [Compaction] reduces a stream to the facts of a snapshot (compaction.go), and drops what no longer exists (drop.go).
// A snapshot replaces its stream's part of the state (restore.go). A new kind of fact stays in every snapshot until it
// gets a rule there. A field that does not follow from the newest fact of its kind needs a place in a record, such as
// [events.DirectoryRestated].
package state
