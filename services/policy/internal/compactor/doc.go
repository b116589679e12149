// Package compactor keeps the control streams small. Now and then it replaces the messages of a stream by a snapshot
// ([events.StreamSnapshot]), whose facts [state.Compaction] chooses. Every policy service runs one, and there is no
// election. A round has these steps, each durable before the next:
//
//	step      what                                                 if the service dies after it
//	room      raise the limit of a nearly full stream              a later check restores the limit
//	identity  in POOLS, repeat the site's identity                 the next round repeats it again
//	begin     StreamSnapshotBegun, at the sequence to be covered   this node begins again, or another after a while
//	await     the notifier has published the events up to there
//	parts     StreamSnapshotPart                                   readers skip them
//	end       StreamSnapshotEnded: the commit point                readers take the snapshot; any service purges
//	purge     the oldest messages                                  any service repeats it
//
// Invariants:
//
//   - A snapshot is the reduction of exactly the messages before its beginning, which is durable before they are read.
//   - Parts and end are published on condition that their beginning is the newest. So the newest complete snapshot
//     covers the most, and ordinary facts, however many, neither delay a round nor wait for it.
//   - A complete snapshot is all that our own services need of what it covers. The only one that needs each fact is the
//     notifier, for its events, and the end waits for that. Nothing waits for an operator's reader.
//   - A purge follows a sync, and a reading of the whole snapshot. It stays [bus.PurgeSlack] before the beginning.
//   - No snapshot is begun without the permission to purge.
//   - POOLS always has a message with the site's identity, and is compacted before any other stream.
package compactor
