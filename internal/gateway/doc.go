// Package gateway is the client's side of version-based recovery: what the gateway and the client library have in
// common. A client has one line to each directory that it uses. The line finds the owner, numbers the requests, keeps
// those that were answered, and finds the owner again. Package clientproto has what the two say.
//
// # A request
//
//	               submit ──► queue ──► owner ──► outcome ──► log ──► answer
//	with a lease   submit ──► log ──► answer, and queue ──► owner
//
// # A line
//
//	finding ──► replaying ──► judged ──► serving ──► leaving
//	   ▲────────────┴────────────┴──────────┘ the pipe breaks
//
//	finding    each site is asked in turn, the last one first; a new line first probes all of them
//	replaying  the log's records behind the journal's last are sent, with the versions that they had
//	judged     the owner says which images are still open, when the others have replayed too
//	serving    the queue and the calls are sent
//	leaving    nobody uses it and nothing is owed: the log goes, and the owner forgets the client
//
// # Invariants
//
//   - What was answered is in the log, or safe and counted in the spare file. The log is not synced: only the owner answers a flush.
//   - What was not answered is in memory alone. It is sent again while its session lasts, and never after.
//   - Requests are sent in the order of their numbers. One that the journal has is not sent again.
//   - A promotion is on disk before anything is answered under it, and the primary that it replaced is not served again.
//   - An image that has lost an answered write stays in error until it is opened anew. At a gateway package loss
//     says when that is possible.
//   - A gateway keeps the right to write for a guest whose connection has broken, also through its own restart.
//
// # Files
//
//	for users   client.go exports.go directory.go image.go decode.go
//	the line    attach.go choose.go histories.go receive.go send.go line.go
//	            await.go right.go guests.go
//	its parts   site.go log.go spare.go standing.go
package gateway
