// Package rpc carries JSON requests and replies over NATS, so that they can be tried with the stock nats command.
// Package api declares them.
//
// A failed request is answered with {"error":{"code":…,"message":…}} and perhaps a "reason" (see package fault).
// Every request is bounded by the server's largest message, decoded strictly (unknown fields are rejected) and answered
// once.
//
// # The exchange
//
// A plain request ([Plain], [Each], any NATS client) gets the bare answer. A caller that needs more lists options,
// and gets frames:
//
//	caller              service           option
//	request    ──►
//	           ◄──      taken             take       [Query], [Taken]
//	go         ──►
//	           ◄──      progress …        progress   [Long]
//	           ◄──      part …            parts      [Query], [Taken], [Long]
//	next, hold ──►                        paced      [Paced]
//	           ◄──      end
//
// The parts and the end together are the answer. The parts of a series have their own format, which marks the last one,
// so a series has an end frame only if it fails.
//
// No caller needs to know that a list is long: [Call] asks again, for parts, when a service says that its answer exceeds
// a message. Only the answers to [CallEach] must fit into one.
//
// # Taking
//
// Several members of a service share its requests, and one of them may hang: it is suspended, or its link is dead and
// the server has not noticed yet. A member that has taken a request therefore executes it only after the caller sends
// "go", which the caller sends to the first member only. A request that is not taken within a second is sent again, to
// whichever member the server chooses. A member that takes it too late, perhaps minutes later, receives no "go" and
// drops it. So a command that was reported as timed out does not run afterwards. A member that stops before it receives
// "go" sends the frame "returned". If "go" was sent to that member, the caller sends the request again.
//
// # Detours
//
// A request that finds no responder is sent through the other servers of the cluster, if its connection allows that
// (package detour). [CallEach] and [CallSeries] use only the connection's own server.
//
// # Headers
//
// A request lists its options in the header Tidemark-Exchange, and each frame names its kind in Tidemark-Frame. A request
// also has its sender's [events.Level] in Tidemark-Level. Whatever else 0.6.0 must be able to ignore is a header too.
package rpc
