// Package link keeps the connections to other sites' NATS: two for each peer, however many directories are followed
// over them. One carries requests and short messages, the other journals and objects, so that bulk data does not delay
// replies.
//
// Connections never reconnect. The link ends when one of them closes, or receives no byte while a reply is due. Its
// users then join again, and concurrent joins share one dial. That starts an attempt every half second, because TCP
// resends a lost packet at growing intervals, while an attempt that starts after the link is back loses none.
//
// A site of several nodes has an address for each. The attempts rotate through them, at once after a refusal, so a dead
// node costs nothing, and a frozen or partitioned one half a second. A node that answers may still be cut off from
// its majority, or from a directory's host. The users of a link therefore have it check its node (nodes.go).
//
// A link's round-trip time is probed every second, and continuously under load. The bytes that may be in flight adapt
// to it ([feed.Window]).
package link
