// Package feed carries the journals of any number of directories from the processes that hold
// them to one process of another site, over one connection that may be slow.
//
//	source                                              follower
//	Journal ──one reader for each that has more──┐
//	Journal ─────────────────────────────────────┤
//	                                             v
//	                                           line ──frames──> Client ──> Feed ──> a directory
//	                                             ^                │
//	                                             └──── pace ──────┘
//
// A frame has pieces of messages, and heads. The follower says how many bytes may be under way,
// over all directories together, and that adapts to the link ([Window]). So nothing that is sent
// waits for long in front of a slow link, no message is sent twice because it was slow, and what
// of a message has come is not sent again after the link was lost. One directory that its
// follower cannot take as fast holds up no other: it alone is held.
//
// Frames are compressed where that pays (compress.go). What a follower stores is the message as
// the source has it, to the byte.
//
// A head comes when it has changed. Between them a frame, be it an empty one each second, says
// that nothing has: that is all that idle directories cost.
package feed
