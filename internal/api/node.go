package api

// NodeRetire has policy move everything off a node that leaves the site for good. It answers at once, and is asked
// again until nothing is left.
const NodeRetire = "tidemark.api.site.retire" // Retirement -> Retiring

// Retirement names a node that leaves.
type Retirement struct {
	Node string `json:"node"`
	// Force goes on though directories are left with fewer copies than they are to have, or none.
	Force bool `json:"force,omitempty"`
}

// Retiring says what a node that leaves still holds.
type Retiring struct {
	Node        string `json:"node"`
	Directories int    `json:"directories"`
	// Waiting is what the first of them waits for, if that is not its turn.
	Waiting string `json:"waiting,omitempty"`
}
