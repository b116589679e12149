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

// Requests that each process answers which embeds a server of the site's cluster.
const (
	ServerList = "tidemark.api.server.list" // ServerListRequest -> Servers
	// ServerRemove takes one step, and is asked again until the removal is done.
	ServerRemove = "tidemark.api.server.remove" // ServerRemoval -> Removing
)

// Servers describes the NATS servers of a site's nodes.
type Servers struct {
	Servers []Server `json:"nodes"`
	// Short counts the streams with fewer than three current replicas, besides those that are Leaderless.
	Short      int `json:"under_replicated"`
	Leaderless int `json:"leaderless"`
	// Removed are the nodes that have left for good.
	Removed []string `json:"removed,omitempty"`
	// Troubles answer a request for them.
	Troubles []ServerTrouble `json:"troubles,omitempty"`
}

// ServerListRequest asks for [Servers].
type ServerListRequest struct {
	// Troubles asks for those alone, which takes no time. Release 0.2.0 ignores it.
	Troubles bool `json:"troubles,omitempty"`
}

// ServerTrouble is what is wrong with a server that runs.
type ServerTrouble struct {
	Node string `json:"node"`
	// Withheld says why it does not vote.
	Withheld string `json:"withheld,omitempty"`
	// Stuck counts the Raft groups in which it lags and makes no progress.
	Stuck int `json:"stuck,omitempty"`
	// Older and Diverged are the folders of stores that it has moved aside, by the reason.
	Older    []string `json:"older,omitempty"`
	Diverged []string `json:"diverged,omitempty"`
}

// Server is one of them.
type Server struct {
	// Node is empty for one that none of the others has met since it started. ID is a hash of it.
	Node   string `json:"node"`
	ID     string `json:"id"`
	Zone   string `json:"zone"`
	Online bool   `json:"online"`
	// Current: it has caught up with all streams that it keeps.
	Current bool `json:"current"`
	// Leader: it decides where streams are kept.
	Leader bool `json:"leader"`
	// Streams counts those that it keeps. Of these, Short have fewer than three current replicas, and Moving are on
	// their way from one server to another.
	Streams int `json:"streams"`
	Short   int `json:"under_replicated"`
	Moving  int `json:"moving"`
}

// ServerRemoval names a server that leaves for good.
type ServerRemoval struct {
	Node string `json:"node"`
	// Check only asks whether it may.
	Check bool `json:"check,omitempty"`
}

// Removing says what a removal waits for.
type Removing struct {
	Streams int  `json:"streams"`          // that the server still keeps
	Short   int  `json:"under_replicated"` // streams that are not yet current at three of the others
	Done    bool `json:"done"`
}
