// Package mirror runs a replica of a directory that another site owns. The [Follower] opens the node's copy and handles
// each failure, the [Selector] chooses a source among the pool's peers and registers there, and a [Resync] replaces the
// copy. Package follow does the replication itself.
//
// # Connecting
//
// Before a source is followed, it reports its tags and its end (history.go). They show how its history relates to this
// copy's, by tag and chain and never by sequence alone (package lineage). This copy may be:
//
//	same, lagging     the source is followed
//	ahead             the source has to catch up first, unless its journal already contains this
//	                  copy's entries and only its replay is delayed on purpose
//	diverged          split_brain, with the divergence point and what each side has written since.
//	                  If one side has only claimed tags since, nothing can be lost. A copy drops
//	                  such claims for a primary, for a site in contact with one, and otherwise for
//	                  a site with more history ([lineage.Decide]): it is rewound to the common mark
//	                  in one transaction, and its journal restarts there. A copy that is ahead by claims
//	                  alone is rewound too, if another site made them to supersede the source's primary
//	unknown           disconnected: the owner retains too few tags to decide. That is no split brain
//	other directory   disconnected: the name is the same, but the directory is not. It may have been
//	                  created after this one was removed there
//
// A name may stand for several directories, so a copy is bound to a history ID. A copy that is to be filled gets the ID
// from its acquire, or takes the only one that its peers have. Sites with another ID are ignored while an unreachable
// peer may have the right one.
//
// The comparison covers the messages that the copy has applied. Later ones are checked as they arrive: each must
// continue the previous one in its chain. If one does not, the histories are compared again before a split brain is
// reported, because the source may have dropped claims meanwhile. A copy does not register at a source that has
// diverged. Of two primaries, it prefers the one that continues its history to one for which it must drop claims.
//
// # Resync
//
// An operator may discard the history that only this site has. Each request has a higher number, which comes with every
// acquire. A copy whose metadata record a lower number carries the request out (recovery.go), exactly once, across any
// crash. An empty copy has nothing to discard. A copy in its first sync continues that, and starts over only if it
// cannot.
//
//		primary ──objects, by version and digest──┐
//		   │                                      v
//		   └──journal, from where it began──> staging copy ──caught up──> replaces the old copy,
//		                                          ^                       with a journal of its own
//		old copy: readable, promotable ───identical data
//
//	  - The source is a primary. Along a chain it may be a site that is in contact with one, and either continues this
//	    copy's history or has discarded it for a primary that is not a peer here. Without such a source the resync waits,
//	    and the status shows that. A node that took the replica over from another node of the site accepts any source of
//	    a first sync.
//	  - The staging copy is filled as in a first sync. An object that both copies have with the same version and bitmaps
//	    is read from the old one, because within a shared history a version has one content. For any other object the
//	    digests of the old copy's blocks go to the source, which returns the blocks that differ. An old copy that failed,
//	    or has not replayed what it had applied, is trusted by digests only.
//	  - The staging copy has no journal. Its applier borrows the source's, where it is registered, and replays from there
//	    after a crash. It applies the messages that the source reports safe.
//	  - It replaces the old copy when it is consistent, has everything that was safe at the first head, and lags by at
//	    most 4 MiB. One transaction in its metadata decides the swap. A crash before that leaves the old copy. After it,
//	    the next owner or follower that opens the directory completes the swap ([store.Replace]): the folders are
//	    exchanged, and the journal here restarts after the new copy's mark.
//	  - Until then the old copy is unchanged, and can be promoted by force, which drops the staging copy and voids the
//	    request. A staging copy whose history cannot be continued is dropped too, and started again.
//	  - With keep, the old copy's folder stays, and its images that changed after the divergence point are shown
//	    read-only ([host.Conflicts]).
//	  - A copy that cannot be opened because its journal or its files failed is replaced in the same way, but not
//	    retained. A copy with damaged metadata has no resync number, so a request counts only if it is made after the
//	    damage was noticed ([store.RecordDamage]).
//	  - A copy that lacks the restore point of a restore resyncs automatically when that entry is applied, from any
//	    source that has all of its history. Its files stay until then but are not served. A forced promotion makes it the
//	    directory as it was before the restore.
//
// If the directory has copies, the follower reports the condition of its files, space and disk as a standby does. A
// release abandons a follower whose disk hangs.
package mirror
