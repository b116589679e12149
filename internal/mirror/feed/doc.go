// Package feed carries the journals of any number of directories from the processes that host them to one process of
// another site, over one connection that may be slow.
//
//	source                                              follower
//	Journal ──one reader for each that has more──┐
//	Journal ─────────────────────────────────────┤
//	                                             v
//	                                         sender ──frames──> Client ──> Feed ──> a directory
//	                                             ^                │
//	                                             └──── pace ──────┘
//
// A frame holds pieces of messages, and heads. The follower's pace messages set how many bytes may be in flight, over
// all directories together, and that adapts to the link ([Window]). So no frame queues for long in front of a slow
// link, no message is sent twice because it was slow, and the received part of a message is not resent after the link
// was lost. A directory whose follower is slow is paused alone, and delays no other.
//
// Frames are compressed where that pays (compress.go). A follower stores each message byte for byte as the source has
// it.
//
// A head is sent when it has changed. In between, any frame means that nothing has changed, and an empty one is sent
// each second: that is all that idle directories cost.
package feed
