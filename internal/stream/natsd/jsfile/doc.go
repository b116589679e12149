// Package jsfile holds all that Tidemark knows of the NATS server's private files, and of the texts of its log and
// errors. None of that is documented or stable. The package runs no server, and links only the server's small package
// avl.
//
// # Upgrading NATS
//
// First run the tests of this package, which look for each text, name and number in the source of the server that
// go.mod names, and those of natsd, which read and damage the files of real servers. No test notices what the server
// has added, so then read its changes to filestore.go, raft.go, jetstream.go and jetstream_cluster.go, and ask:
//
//   - syncer.go, marker.go: Is an acknowledged message in its block file? Does only the newest block grow, and only the
//     oldest change in a trim? Does a stream need another file to be opened? A mistake here loses flushed writes.
//   - config.go: In which order is a configuration replaced? Which of its fields let a start drop messages?
//   - delete.go: Does a single server still leave the folder of a stream with a long name, and remove its configuration?
//   - reader.go: Does a stream's block get a message only once a majority has it? A standby applies what it finds.
//   - storecheck.go, protect.go: What does a start read, truncate or delete, and when does it trust an index?
//   - layout.go, copy.go: Is there a new folder that is removed in the background, or a file that changes in place?
//   - copy.go, [CutAtHole]: Does a single server still keep the blocks after a hole, and take the missing messages for
//     deleted? Are a Raft log's proposals still numbered like the stream's messages, except after a failed one?
//   - storeformat.go, raft.go: Is there a new flag in a record, or a new operation that carries messages?
//   - inspect.go, leftovers.go: Does a member still cut its stream back to the snapshot, and replay its log? Do later
//     blocks still have later messages?
//   - texts.go: Is there a new way in which the server stops storing, and says so only in its log?
//   - checkPurgeSpace in package bus: Does a purge still deadlock the server if a full disk takes only a part of its
//     tombstones? Does a purge up to the start of a block still write none? The scenario trim-on-a-full-disk tries both.
//
// The tests also cover the private names that natsd reaches with go:linkname: five timeouts and three methods. Compare
// the signatures of those by hand, because the linker does not.
package jsfile
