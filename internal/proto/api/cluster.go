package api

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quorum"
	"tidemark/internal/proto/rpc"
)

// Requests about the copies of a directory at the site's nodes, served by the policy service.
var (
	ClusterSet = ofSite[ClusterSettings, ClusterSetReply]("directory.cluster-set", rpc.Taken, Driver)
	// ClusterStatus queries every host for its position. It is served even while the site's streams have no quorum.
	ClusterStatus = ofSite[events.DirectoryName, Cluster]("directory.cluster-status", rpc.Query, Repeatable|Monitor)
)

// SafeMasters is the least number of masters that survives the loss of a node, and the default in a cluster.
const SafeMasters = 3

// ClusterSettings changes which copies a directory should have. Nil fields stay unchanged.
type ClusterSettings struct {
	events.DirectoryName
	Masters    *int    `json:"masters,omitempty"`
	Slaves     *int    `json:"slaves,omitempty"`
	SoftSlave  *string `json:"soft_slave,omitempty"`  // a node; empty: none
	SoftMaster *string `json:"soft_master,omitempty"` // likewise
}

// ClusterSetReply has the settings in force, and warnings for the operator.
type ClusterSetReply struct {
	Cluster
	Warnings []prose.Text `json:"warnings,omitempty"`
}

// Cluster describes the copies of a directory at the site's nodes, and their quorum.
type Cluster struct {
	Directory string `json:"directory"` // POOL/DIR
	// Masters, Slaves, SoftSlave and SoftMaster are the configured copies.
	Masters    int    `json:"masters"`
	Slaves     int    `json:"slaves"`
	SoftSlave  string `json:"soft_slave,omitempty"`
	SoftMaster string `json:"soft_master,omitempty"`
	Owner      string `json:"owner"` // the node that has the owner's seat
	// DefaultMasters is set while Masters follows the default that the directory got from its pool. Masters is less if the
	// site has too few nodes.
	DefaultMasters int `json:"default_masters,omitempty"`
	// SingleMaster is set if the site is a cluster and the directory is to have only one master, so that it would not
	// survive the loss of its node.
	SingleMaster bool `json:"single_master,omitempty"`

	Outcome events.Outcome `json:"outcome"`
	Reason  string         `json:"reason,omitempty"` // why it is not agreed
	Quorum  int            `json:"quorum"`           // how many votes it takes
	// Position is the highest position that a quorum has, and Focus the first node that votes for exactly that. Both are
	// nil unless the outcome is agreed.
	Position *events.Position `json:"quorum_position"`
	Focus    *string          `json:"focus"`
	Flags    []quorum.Flag    `json:"flags"`
	// SoftFocus is the node whose soft copy is read or written regardless of the outcome, or empty.
	SoftFocus string `json:"soft_focus,omitempty"`
	// SoftLogs are the logs of the soft master, and of former soft masters with undelivered writes. Only [ClusterStatus]
	// sets them.
	SoftLogs []SoftLog `json:"soft_logs,omitempty"`

	Nodes []Member `json:"nodes"` // by name
	// Pending describes how the copies still differ from the configuration, or is empty.
	Pending string `json:"pending,omitempty"`
}

// Healthy reports whether the directory has all its configured copies, and all are healthy.
func (c *Cluster) Healthy() bool {
	unhealthy := func(m Member) bool { return m.State != MemberHealthy }
	return c.Outcome == events.OutcomeAgreed && c.Pending == "" && !slices.ContainsFunc(c.Nodes, unhealthy)
}

// Member is a node that has a seat of a directory.
type Member struct {
	Node     string      `json:"node"`
	Follower string      `json:"client"` // its name among the followers of the journal
	Zone     string      `json:"zone,omitempty"`
	Role     events.Role `json:"role"` // the owner is a master, also at a site that mirrors the directory
	// Position is its last commit position. In the reply to [ClusterStatus] it is the applied position, if the node
	// replied.
	Position events.Position `json:"position"`
	State    MemberState     `json:"state"`
	Error    prose.Text      `json:"error"`
	// Leaving is set if its copy will be removed once another has replaced it.
	Leaving bool `json:"leaving,omitempty"`
	// Removed is set if its node was removed from the site, and can never return.
	Removed bool `json:"removed,omitempty"`
	// Age is the lag of a soft copy in seconds, if the node replied.
	Age *float64 `json:"age_seconds,omitempty"`
}

// SoftLog describes the writes at a soft master that have not reached the owner.
type SoftLog struct {
	Directory events.DirectoryID `json:"id"`                  // empty, in the last element, if the node cannot list its logs
	Name      string             `json:"directory,omitempty"` // POOL/DIR, if the node has a copy of it
	Folder    string             `json:"folder,omitempty"`    // at the node
	Node      string             `json:"node"`
	Writes    int                `json:"undelivered_writes"`
	Bytes     uint64             `json:"undelivered_bytes"` // of data
	// Unknown is set while the log is not open, so that its writes cannot be counted.
	Unknown bool `json:"unknown,omitempty"`
	// Refused counts the writes that the owner has stored in conflict images since the node started.
	Refused uint64 `json:"refused_writes"`
	Error   string `json:"error,omitempty"` // why they are not delivered
}

// MemberState is the condition of a copy, or why none is known.
type MemberState string

// The states of a member.
const (
	MemberHealthy             = MemberState(events.CopySound)
	MemberAbsent              = MemberState(events.CopyAbsent)
	MemberFaulty              = MemberState(events.CopyFaulty)
	MemberPending MemberState = "pending" // its node is alive, but has not taken the seat or not replied yet
	MemberGone    MemberState = "gone"
)

// NodeRetire makes policy move everything off a node that leaves the site permanently. It is answered at once, and the
// caller repeats it until nothing is left.
var NodeRetire = ofSite[Retirement, Retiring]("site.retire", rpc.Taken)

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
	// Warning is set if too few nodes remain for the default number of masters of some directory.
	Warning string `json:"warning,omitempty"`
}

// Requests served by each process that embeds a server of the site's cluster.
var (
	ServerList = ofSite[ServerListRequest, Servers]("server.list", rpc.Plain, Repeatable|Monitor)
	// ServerRemove takes one step. The caller repeats it until the removal is done.
	ServerRemove = ofSite[ServerRemoval, Removing]("server.remove", rpc.Taken)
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
	// Troubles requests only [Servers.Troubles], which is fast.
	Troubles bool `json:"troubles,omitempty"`
}

// ServerTrouble describes the problems of a running server.
type ServerTrouble struct {
	Node string `json:"node"`
	// Withheld is why the server does not vote.
	Withheld string `json:"withheld,omitempty"`
	// Advice is set if the site waits for that vote. It says what the operator can do, and what that costs.
	Advice string `json:"advice,omitempty"`
	// Unsound is why it cannot rely on its store, although it votes.
	Unsound string `json:"unsound,omitempty"`
	// Stuck counts the Raft groups in which it lags and makes no progress.
	Stuck int `json:"stuck,omitempty"`
	// Older, Diverged and Damaged are the folders of the stores that it has moved away, by reason.
	Older    []string `json:"older,omitempty"`
	Diverged []string `json:"diverged,omitempty"`
	Damaged  []string `json:"damaged,omitempty"`
	// Unrepaired is a file that describes damage with which it has gone on, because no other server could replace it.
	Unrepaired string `json:"unrepaired,omitempty"`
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
