// Package replayer is the service that follows journals. For a directory that another site owns, it runs a follower,
// which copies the journal into this site's, message by message, and applies it to the node's copy. For a directory
// whose owner (a primary or a follower) is at this site, it runs standbys: further copies that follow the site's own
// journal. Requests and facts call a standby just a "copy", as in AcquireRequested.Copy.
//
// # In and out
//
//	in    acquire and release of directories (role slave) and of standbys (any role), from the notifier
//	      peers of each pool (stream POOLS)
//	      delay, target RPO and sync rate of each directory (stream DIRECTORIES), live
//	      the journal of the source, its heads, and objects for a first sync
//	out   the same messages in this site's journal of the directory, byte for byte
//	      its commit position, to the source's site and to its own
//	      lifecycle events (stream LIFECYCLE)
//
// A replica has a journal of its own for two reasons. After a crash it must reach a consistent position even if its
// source is gone, and after a promotion it must serve its history to its followers. So recovery and promotion need only
// the data at this site.
//
// # Packages
//
// This package implements acquire and release, the metrics, and the deletion of the old copy that a node retains when a
// replica moves away (discard.go). The rest is under internal/, where a package imports only those below it:
//
//	mirror       a replica: chooses a source among the peers, follows it, resyncs
//	standby      a copy inside the site: follows the site's journal, rebuilds from the owner
//	verify       compares a replica with its source, and repairs it
//	softmaster   stores the writes to a standby in a soft log, and delivers them to the owner
//	retain       keeps the past of replicas in vaults, whatever their primaries do
//	follow       replication from one source into one copy, and that copy's status
//	syncqueue    the site's queue of first syncs and resyncs
//	config       the directories' settings and the service's timeouts
//	async        helpers for goroutines
package replayer
