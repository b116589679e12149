package scrub

// Node is what the scrubs of all copies at a node share.
type Node struct {
	leading, reading turn // of automatic scrubs
	polling          turn // see [Scrubber.FollowSources]
}

// NewNode returns an idle node.
func NewNode() *Node {
	return &Node{leading: make(turn, 1), reading: make(turn, 1), polling: make(turn, 1)}
}

// turn is a lock that is taken by sending, so that a select can wait for it. Goroutines get it in order.
type turn chan struct{}

func (t turn) release() { <-t }
