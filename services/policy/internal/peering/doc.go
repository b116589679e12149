// Package peering manages the peers of a site's pools. [Pairing] adds and removes them, and [Monitor] maintains contact
// with them.
//
// Each directory has one primary, which follows no other site. So peers may form any graph without creating a loop:
// two-way pairs (rx-tx, the default), chains or rings. Two sites that follow each other both wait for the primary,
// which can be any of several peers. Only ambiguous peerings are refused: a pool as its own peer, a site that is
// already a peer of the pool, and two sites with one name. Importing the token of a peer that only receives makes that
// peering two-way.
//
// A pool may have another name at a peer, and may follow another pool of its own site. Such a same-site replica avoids
// its original's node, and is never promoted.
//
// Each policy sends a hello to every peer that has an address, about once a minute, over a short-lived connection (a
// visit). The hello announces this site's address. The reply reports whether the peer reaches that address, and which
// peerings it has ended. A removed peer, or a peer of a removed pool, stays in Departed until it has received a leave
// request. That request names the token that began the peering, so an old request cannot end a newer peering.
//
// A site with a NATS cluster announces the addresses of all its nodes as one list, in tokens and hellos alike. A peer
// accepts a list that shares an address with the known one, unless it lacks a node that the site still names.
//
// A site with an authority of its own sends that along with its address: in tokens, join requests and hellos. The other
// site stores it in the peer's record, and trusts it for that peer alone. A hello changes it only like an address: if
// the peer has signed it, and answers under the new authority.
//
// A site logs in at each peer with a pairing key. A join exchanges these keys (offer.go). A stored pairing that has none
// gets them through hellos (keys.go).
//
// A hello also carries the hash of the sender's pass, once all its nodes send one. The receiver records it, if its own
// nodes are upgraded too, and confines the peer for good (docs/internals/adr/0072-passes.md).
//
// An import contacts the other site first, and adds the peer last. If it is interrupted, it can be repeated with the
// same token, and adds nothing twice.
//
// Disabling mirroring preserves peers, map and copies. Replicas pause at a site where it is off, and resume when it is
// enabled again.
package peering
