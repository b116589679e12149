// Package link keeps the connections to other sites' NATS: two for each peer, however many
// directories are followed over them. One carries questions and what is said shortly, the other
// journals and objects, so that what is large keeps no answer from coming.
//
// Connections are never mended. One that ends ends the link, as does one over which no byte comes
// while an answer is awaited; whoever used it joins anew, and all who do so at once share one
// dialling: a try every half a second, because a packet that is lost while a link is down is
// sent again later and later, and a try that begins when the link is back loses none.
//
// A site of several nodes has an address for each. Tries go to them in turn, and to the next at once when one
// is refused, so a node that is dead costs nothing, and one that is frozen or cut off half a second.
//
// A link is asked every second, and while much comes all the time, how long an answer takes. What may
// be under way over it adapts to that ([feed.Window]).
package link
