// Package rpc carries JSON requests and replies over NATS, so that they can be tried with the stock nats command.
// Package api has their subjects and bodies.
//
// A failed request is answered with {"error":{"code":…,"message":…}} (codes: package
// fault). Every request is bounded by the server's largest message, decoded strictly
// (unknown fields are refused) and answered once.
//
// # The exchange
//
// A plain request ([Call], [CallEach], any NATS client) gets the bare answer. An asker that wants more
// states terms, and gets frames:
//
//	asker               service           term
//	request    ──►
//	           ◄──      taken             take       [CallTaken], [CallParts]
//	go         ──►
//	           ◄──      progress …        progress   [CallLong]
//	           ◄──      part …            parts      [CallParts]
//	next, hold ──►                        paced      [CallSeries]
//	           ◄──      end
//
// The parts and the end together are the answer. The parts of a series have a form of their own, which
// says which is the last: a series has an end only if it fails.
//
// # Taking
//
// Several members of a service share its requests, and one of them may hang: it is stopped, or its link
// is dead and the server does not know yet. So a member that has taken a request executes it only when
// the asker says go, which the asker says to the first one alone. A request that nobody takes within a
// second is sent again, to whichever member the server chooses. A member that takes it too late, perhaps
// minutes later, hears no go and drops it: what a person was told had timed out does not happen
// afterwards. A member that stops before it hears go sends the frame "returned", and if it is the one
// that was told to go, the asker sends the request again.
//
// # Older versions
//
// A request announces the exchange by listing its terms in the header Tidemark-Exchange. Only such a request
// gets frames that name their kind, in the header Tidemark-Frame. Any other gets the form of the first
// release, to and from which legacy.go translates. An asker also states its terms in that form, and reads
// both. Neither end remembers anything of the other, so a site may be downgraded, and a queue group
// may have members of both versions.
package rpc
