package api

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/quorum"
)

// Requests about the copies of a directory at the site's nodes, which the policy service answers.
const (
	ClusterSet = "tidemark.api.directory.cluster-set" // ClusterSettings -> ClusterSetReply
	// ClusterStatus asks every holder where it stands. It is answered also while the log has no quorum.
	ClusterStatus = "tidemark.api.directory.cluster-status" // DirectoryName -> Cluster
)

// ClusterSettings changes which copies a directory is to have. What is nil stays as it is.
type ClusterSettings struct {
	events.DirectoryName
	Masters    *int    `json:"masters,omitempty"`
	Slaves     *int    `json:"slaves,omitempty"`
	SoftSlave  *string `json:"soft_slave,omitempty"`  // a node; empty: none
	SoftMaster *string `json:"soft_master,omitempty"` // likewise
}

// ClusterSetReply says what is in force, and what the operator should know about it.
type ClusterSetReply struct {
	Cluster
	Warnings []string `json:"warnings,omitempty"`
}

// Cluster is the copies of a directory at the site's nodes, and what they agree on.
type Cluster struct {
	Directory string `json:"directory"` // POOL/DIR
	// Masters, Slaves, SoftSlave and SoftMaster are what it is to have.
	Masters    int    `json:"masters"`
	Slaves     int    `json:"slaves"`
	SoftSlave  string `json:"soft_slave,omitempty"`
	SoftMaster string `json:"soft_master,omitempty"`
	Owner      string `json:"owner"` // the node that has the owner's seat

	Outcome events.Outcome `json:"outcome"`
	Reason  string         `json:"reason,omitempty"` // why it is not agreed
	Quorum  int            `json:"quorum"`           // how many votes it takes
	// Position is the highest that a quorum holds, and Focus the first node that votes for just that; both are nil
	// unless the outcome is agreed.
	Position *events.Position `json:"quorum_position"`
	Focus    *string          `json:"focus"`
	Flags    []quorum.Flag    `json:"flags"`
	// SoftFocus is the node whose soft copy is read, or written, whatever the outcome; empty: there is none.
	SoftFocus string `json:"soft_focus,omitempty"`
	// SoftLogs are, in the answer to [ClusterStatus], those of the soft master and of former ones that still deliver.
	SoftLogs []SoftLog `json:"soft_logs,omitempty"`

	Nodes []Member `json:"nodes"` // by name
	// Pending says how the copies still differ from what they are to be; empty: in nothing.
	Pending string `json:"pending,omitempty"`
}

// Whole reports whether the directory has the copies that it is to have, and all are sound.
func (c *Cluster) Whole() bool {
	return c.Outcome == events.OutcomeAgreed && c.Pending == "" &&
		!slices.ContainsFunc(c.Nodes, func(m Member) bool { return m.State != MemberSound })
}

// Member is a node that has a seat of a directory.
type Member struct {
	Node   string      `json:"node"`
	Client string      `json:"client"` // its name among the clients of the journal
	Zone   string      `json:"zone,omitempty"`
	Role   events.Role `json:"role"` // the owner is a master, also at a site that mirrors the directory
	// Position is its last commit position. In the answer to [ClusterStatus] it is what its images show, if it answered.
	Position events.Position `json:"position"`
	State    MemberState     `json:"state"`
	Error    string          `json:"error"`
	// Leaving is set if its copy is given up once another has taken its place.
	Leaving bool `json:"leaving,omitempty"`
	// Age is, of a soft copy that answered, by how many seconds what it shows is behind.
	Age *float64 `json:"age_seconds,omitempty"`
}

// SoftLog is what was written at a soft master and has not reached the owner.
type SoftLog struct {
	Directory events.DirectoryID `json:"id"`                  // empty, behind all others: the node cannot list its logs
	Name      string             `json:"directory,omitempty"` // POOL/DIR, if the node has a copy of it
	Folder    string             `json:"folder,omitempty"`    // at the node
	Node      string             `json:"node"`
	Writes    int                `json:"undelivered_writes"`
	Bytes     uint64             `json:"undelivered_bytes"` // of data
	// Unknown is set while the log is not open, and so not counted.
	Unknown bool `json:"unknown,omitempty"`
	// Refused counts the writes that the owner has kept in conflict images since the node was started.
	Refused uint64 `json:"refused_writes"`
	Error   string `json:"error,omitempty"` // why they are not delivered
}

// MemberState is the condition of a copy, or why none is known.
type MemberState string

// The states.
const (
	MemberSound               = MemberState(events.CopySound)
	MemberAbsent              = MemberState(events.CopyAbsent)
	MemberFaulty              = MemberState(events.CopyFaulty)
	MemberPending MemberState = "pending" // its node lives, and has not taken the seat or not answered yet
	MemberGone    MemberState = "gone"
)
