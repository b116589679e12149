// Package retain keeps the past of replicas, whatever their primaries write or remove (`mirror set --retain`).
//
// The past is in vaults ([store.Vault]): stores next to the replica's copy that no entry, resync or removal of a seat
// deletes. The [Manager] belongs to the node, not to a follower. So it ages, lists and clones a directory's vaults also
// when the copy has failed, is fenced, has moved away or was promoted.
//
//	replica's copy ──once──> vault <──as far as the copy has applied it── this site's journal
//
// Only a directory's newest vault is fed, and only while the replica is open here (feed.go). The journal retains what
// that vault has not committed. If the journal no longer continues the vault, as after a resync, a new one is filled.
// A few writes reach the vault up to 30 s late. An operation, a listing and the closing of the replica end that wait.
// If the node crashes during that wait, those writes get the time of its restart.
//
// A point has two times by this node's clock. Its arrival selects it, because no primary can forge that. The time up to
// which it is complete comes from what the replica has heard of the primary ([store.Dating]).
//
// A vault is current while it is the newest and this node has the replica's seat. The newest point of a current vault
// never expires. Any other vault is deleted when it has not been current for the retention. All times are running time
// of this service, from the monotonic clock.
//
// # When a step fails
//
//   - A crash before a vault has its first point: the next start deletes it, and it is filled again.
//   - A crash later: the vault replays the journal from its checkpoint. Its points are closed layers, and need no replay.
//     What it may have applied before needs no new space, so that much is replayed on a full disk too.
//   - The disk is nearly full: replication waits ([Manager.Admit]). The vault goes on down to the reserve, because that
//     lets the journal be trimmed. Both stop while a clone can still be made.
//   - A new vault does not fit: replication continues, and the old vault stays current.
//   - A vault's store keeps failing: a new one is filled. One that cannot be opened stays until the operator deletes it.
//   - A vault has bad blocks: a new one is filled once the replica has none.
//   - A repair replaces bytes that the replica had served: a new vault is filled, and the old one keeps the old bytes.
package retain
