// Package grants defines which user may publish and subscribe to which subjects at a site's NATS. It is pure data,
// built from the subjects and streams in package events and the requests in package api. It configures the embedded
// server, and generates the configuration of an external one.
//
// # One account, one user for each part
//
// Everything is in one account. Each user is an nkey. Its public half is in the server's configuration. Its seed is in
// a file of the user, and never crosses the wire.
//
//	user                 may
//	journal, replayer    heartbeat; serve requests about directories; write journals, positions, heads
//	policy               POOLS, DIRECTORIES, requests to deliver; serve commands
//	notifier             INSTANCES, acknowledgements; acquire and release at the agents
//	node                 all of these: one process of a further machine
//	operator             send every request of a command; read every stream; publish no fact
//	monitor              send read-only requests to the services; read no stream
//	gateway              find directories and images; connect to their owners
//	driver               as a gateway; manage directories, images and snapshots; evict clients
//	drill                as a monitor; read guests' records; make and remove the clones of drills; report results
//	gate                 read POOLS and DIRECTORIES, which list the peers of each pool; list the admitted keys
//	peer                 in the pools that it shares: look up directories, copy them, follow their
//	                     journals. Nothing else, and it publishes into no stream
//	former peer          find out that it is no longer a peer, and acknowledge that
//	joining              join with its token, until that is used or expires
//
// Any number of further keys can be invited as a gateway, driver, operator, monitor or drill, and revoked; see [Invited].
//
// # What a grant cannot express
//
//   - A wildcard matches a whole token of a subject, and a journal's stream is named after its directory. So a service
//     that creates journals may do so under any name, and is denied the operations that would change the site's own
//     streams. A peer is granted each journal by name.
//   - A user that may create a consumer can have the server deliver to any subject (a push consumer). Services and
//     operators may, and are trusted that far. So is the gate, which writes the server's list of users.
//   - JetStream answers at any reply subject but its own, and so also at a stream's. Therefore only those trusted users
//     may send it requests, and the peers that are not confined yet. The services answer the other users, and
//     refuse such reply subjects (rpc.Answerable).
//
// A user that reads a stream is also notified when the stream has a new leader, and continues there.
//
// # Inboxes
//
// Replies go to subjects below _INBOX.<public key>, to which only that user may subscribe. A connection must use
// [Inbox] as its prefix. Services may publish to every inbox, because they reply to every user. The server's own
// allow_responses would have to remember each delivered message of a journal, and of a request that takes hours.
package grants
