package events

// TreeTracked records that this site follows every directory that a peer has at or below a path, including those that
// are created later.
type TreeTracked struct {
	Pool string `json:"pool"`
	Path string `json:"path"` // "/" is the whole pool
	// Peer is the UUID of the site whose directories are followed. Empty means any peer of the pool.
	Peer string  `json:"peer,omitempty"`
	At   Instant `json:"at"`
}

// TreeDropped records that new directories below a path are no longer followed automatically.
type TreeDropped struct {
	Pool string  `json:"pool"`
	Path string  `json:"path"`
	At   Instant `json:"at"`
}

// Kind and Subject implement [Fact].

func (*TreeTracked) Kind() string { return "tree_tracked" }
func (*TreeDropped) Kind() string { return "tree_dropped" }

func (f *TreeTracked) Subject() string { return directorySubject(f.Pool, "tree", f.Kind()) }
func (f *TreeDropped) Subject() string { return directorySubject(f.Pool, "tree", f.Kind()) }
