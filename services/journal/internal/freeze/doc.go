// Package freeze has the hosts that write to a directory's images frozen while a snapshot is taken.
//
//	Begin   checks that the snapshot would be allowed, finds the hosts, and waits until all are frozen
//	        the caller takes the snapshot, as it takes any other
//	End     has the hosts thawed; if each confirms that its freeze held, it logs [events.SnapshotsFrozen]
//
// The operation lock is not held in between, because a freeze writes, and a gateway may need the lock for that.
//
// An image that no client has open needs no host, unless its last writer may not have closed it ([Unclosed]).
//
// # When a step fails
//
//   - A host cannot freeze, or takes too long: all are thawed at once, and Begin fails.
//   - A host thaws early or does not confirm, or another writer opens an image: End fails, and the snapshot is unfrozen.
//   - The owner dies: each host notices that and thaws. A snapshot that was taken stays unfrozen.
package freeze
