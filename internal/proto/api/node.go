package api

// NodeRetire makes policy move everything off a node that leaves the site permanently. It is answered at once, and
// repeated until nothing is left.
const NodeRetire = "tidemark.api.site.retire" // Retirement -> Retiring

// Retirement names a node that leaves.
type Retirement struct {
	Node string `json:"node"`
	// Force proceeds even if directories are left with fewer copies than configured, or none.
	Force bool `json:"force,omitempty"`
}

// Retiring reports what a leaving node still hosts.
type Retiring struct {
	Node        string `json:"node"`
	Directories int    `json:"directories"`
	// Waiting is what the first of the directories waits for, unless it is merely queued.
	Waiting string `json:"waiting,omitempty"`
}

// Requests served by each process that embeds a server of the site's cluster.
const (
	ServerList = "tidemark.api.server.list" // ServerListRequest -> Servers
	// ServerRemove takes one step, and is repeated until the removal is done.
	ServerRemove = "tidemark.api.server.remove" // ServerRemoval -> Removing
)

// Servers describes the NATS servers of a site's nodes.
type Servers struct {
	Servers []Server `json:"nodes"`
	// Short counts the streams with fewer than three current replicas, besides those that are Leaderless.
	Short      int `json:"under_replicated"`
	Leaderless int `json:"leaderless"`
	// Removed are the nodes that have left permanently.
	Removed []string `json:"removed,omitempty"`
	// Troubles is set if the request asked for them.
	Troubles []ServerTrouble `json:"troubles,omitempty"`
}

// ServerListRequest asks for [Servers].
type ServerListRequest struct {
	// Troubles requests only [Servers.Troubles], which is fast. Release 0.2.0 ignores it.
	Troubles bool `json:"troubles,omitempty"`
}

// ServerTrouble describes the problems of a running server.
type ServerTrouble struct {
	Node string `json:"node"`
	// Withheld is why the server does not vote.
	Withheld string `json:"withheld,omitempty"`
	// Stuck counts the Raft groups in which it lags and makes no progress.
	Stuck int `json:"stuck,omitempty"`
	// Older and Diverged are the folders of the stores that it has moved away, by reason.
	Older    []string `json:"older,omitempty"`
	Diverged []string `json:"diverged,omitempty"`
}

// Server is one NATS server of the site.
type Server struct {
	// Node is empty for a server that no other has seen since it started. ID is a hash of the name.
	Node   string `json:"node"`
	ID     string `json:"id"`
	Zone   string `json:"zone"`
	Online bool   `json:"online"`
	// Current is set if the server has caught up with all its streams.
	Current bool `json:"current"`
	// Leader is set for the server that places streams.
	Leader bool `json:"leader"`
	// Streams counts the server's streams. Of these, Short have fewer than three current replicas, and Moving are being
	// moved to another server.
	Streams int `json:"streams"`
	Short   int `json:"under_replicated"`
	Moving  int `json:"moving"`
}

// ServerRemoval names a server that leaves permanently.
type ServerRemoval struct {
	Node string `json:"node"`
	// Check only tests whether the removal is allowed.
	Check bool `json:"check,omitempty"`
}

// Removing reports what a removal waits for.
type Removing struct {
	Streams int  `json:"streams"`          // that the server still stores
	Short   int  `json:"under_replicated"` // streams that are not yet current at three of the others
	Done    bool `json:"done"`
}
