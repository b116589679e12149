package events

// ClusterConfigured says which copies a directory is to have at the nodes of this site; the newest is in force.
// A directory without one has one master.
type ClusterConfigured struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Masters   int         `json:"masters"` // the owner is one of them
	Slaves    int         `json:"slaves"`
	// SoftSlave is the node that has a [SoftSlave] besides; empty: none has.
	SoftSlave string  `json:"soft_slave,omitempty"`
	At        Instant `json:"at"`
	// SoftMaster is the node that has a [SoftMaster] besides; empty: none has.
	SoftMaster string `json:"soft_master,omitempty"`
}

// Condition is what a node's copy of a directory is good for.
type Condition string

// The conditions.
const (
	// CopyAbsent holds nothing that could be opened: its first sync has not ended.
	CopyAbsent Condition = "absent"
	// CopySound is complete, and the site's journal continues it.
	CopySound Condition = "sound"
	// CopyFaulty cannot keep up, cannot be read or written, or is not continued by the site's journal.
	CopyFaulty Condition = "faulty"
)

// CopyReported says in which condition the copy at a node is, the owner's too. Its holder publishes it under its
// tenure, before it acknowledges an acquire and whenever the condition changes.
type CopyReported struct {
	Directory DirectoryID `json:"directory"`
	Client    string      `json:"client"` // SITE.NODE
	Node      string      `json:"node"`
	Condition Condition   `json:"condition"`
	Error     string      `json:"error,omitempty"` // why it is faulty
	At        Instant     `json:"at"`
	// Epoch is that of the holder's assignment, and filled in by its tenure: what a node said before it was given
	// its seat is about files that may be gone.
	Epoch uint64 `json:"epoch,omitempty"`
}

// TakeOver says whom a new owner follows. That node keeps its place, as a master copy in the epoch before the
// new owner's: one fact says both, so no crash can come between them.
type TakeOver struct {
	From string         `json:"from"`
	Why  TakeOverReason `json:"why"`
}

// TakeOverReason is why an owner gave way.
type TakeOverReason string

// The reasons.
const (
	OwnerGone    TakeOverReason = "gone"
	OwnerFaulty  TakeOverReason = "faulty"
	OwnerLeaving TakeOverReason = "leaving" // its node is retired, or is to have a soft copy
)

// Turns of a directory with copies. The notifier notes the first three, policy the others, with the node as With.
const (
	TakenOver      Lifecycle = "taken_over" // Node is to be the owner; Detail says in whose place, and why
	QuorumLost     Lifecycle = "quorum_lost"
	QuorumRestored Lifecycle = "quorum_restored"
	CopyFailed     Lifecycle = "copy_faulty"
	CopyMended     Lifecycle = "copy_mended"
)

// Outcome is what the masters of a directory agree on.
type Outcome string

// The outcomes.
const (
	OutcomeAgreed   Outcome = "agreed"    // a majority holds a position
	OutcomeAbsent   Outcome = "absent"    // a majority holds nothing
	OutcomeWait     Outcome = "wait"      // those who have not answered yet decide
	OutcomeNoQuorum Outcome = "no_quorum" // too few can vote
	OutcomeError    Outcome = "error"     // the only copy that counts is faulty
)

// QuorumChanged says that the outcome of a directory's masters is another than before. The owner takes writes while
// the newest is [OutcomeAgreed], or there is none.
type QuorumChanged struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Outcome   Outcome     `json:"outcome"`
	Reason    string      `json:"reason,omitempty"` // for people: which masters do not vote, and why
	At        Instant     `json:"at"`
}

// NodeRetired says that a node leaves the site for good: it is given nothing any more, and what it holds goes
// to others.
type NodeRetired struct {
	Node string  `json:"node"`
	At   Instant `json:"at"`
}

// DirectoryRescued says that the site goes on from one node, which may lack the end of the directory's history.
type DirectoryRescued struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	// Above is higher than any tag that the lost nodes can have given out. The site's next tag lies above it.
	Above Tag `json:"above"`
	// Reset says that the journal does not continue the node's copy, and that the operator agreed to give it up.
	Reset bool    `json:"reset,omitempty"`
	At    Instant `json:"at"`
}

// Subjects that match one kind of fact of all directories.
const (
	ClustersConfiguredSubject = "tidemark.directory.*.*.cluster_configured"
	QuorumsSubject            = "tidemark.directory.*.*.quorum_changed"
	DirectoriesMappedSubject  = "tidemark.directory.*.*.directory_mapped"
	ConditionsSubject         = "tidemark.position.*.*.condition"
)

func (*ClusterConfigured) Kind() string { return "cluster_configured" }
func (*CopyReported) Kind() string      { return "copy_reported" }
func (*QuorumChanged) Kind() string     { return "quorum_changed" }
func (*NodeRetired) Kind() string       { return "node_retired" }
func (*DirectoryRescued) Kind() string  { return "directory_rescued" }

func (f *DirectoryRescued) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *ClusterConfigured) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }

func (f *CopyReported) Subject() string { return PositionSubject(f.Directory, f.Client) + ".condition" }

func (f *QuorumChanged) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }
func (f *NodeRetired) Subject() string   { return "tidemark.pool.node_retired" }
