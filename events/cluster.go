package events

// ClusterConfigured records how many copies a directory should have on the nodes of this site. The newest one applies.
// A directory without one has one master.
type ClusterConfigured struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Masters   int         `json:"masters"` // including the owner
	Slaves    int         `json:"slaves"`
	// SoftSlave is the node that has an additional [SoftSlave] copy, or empty.
	SoftSlave string  `json:"soft_slave,omitempty"`
	At        Instant `json:"at"`
	// SoftMaster is the node that has an additional [SoftMaster] copy, or empty.
	SoftMaster string `json:"soft_master,omitempty"`
	// DefaultMasters is the directory's default number of masters (see [DirectoryCreated]). Masters is lower while the
	// site has too few nodes for that number. DefaultMasters is zero once an operator has chosen Masters.
	DefaultMasters int `json:"default_masters,omitempty"`
}

// Condition is the health of a node's copy of a directory.
type Condition string

// The conditions.
const (
	// CopyAbsent means that there is no copy to open: its first sync has not ended.
	CopyAbsent Condition = "absent"
	// CopySound means that the copy is healthy: it is complete, and the site's journal continues it.
	CopySound Condition = "sound"
	// CopyFaulty means that the copy cannot keep up, cannot be read or written, or is not continued by the site's journal.
	CopyFaulty Condition = "faulty"
)

// CopyReported records the condition of the copy at a node, which may be the owner. The copy's host publishes it with
// its fencing token, before it acknowledges an acquire and whenever the condition changes.
type CopyReported struct {
	Directory DirectoryID `json:"directory"`
	Client    string      `json:"client"` // SITE.NODE
	Node      string      `json:"node"`
	Condition Condition   `json:"condition"`
	Error     string      `json:"error,omitempty"` // why it is faulty
	At        Instant     `json:"at"`
	// Epoch is the epoch of the host's assignment, taken from its fencing token. A report from before the node got its
	// seat describes files that may be gone.
	Epoch uint64 `json:"epoch,omitempty"`
	// Damaged is set while the copy has blocks that could not be repaired.
	Damaged bool `json:"damaged,omitempty"`
	// Failing is why the disk of a copy that is otherwise healthy keeps failing. Policy counts the copy as faulty if the
	// directory can do without it.
	Failing string `json:"failing,omitempty"`
}

// TakeOver names the previous owner in the mapping of a new one. That node keeps a seat, as a master standby in the
// epoch before the new owner's. One fact records both changes, so that no crash can separate them.
type TakeOver struct {
	From string         `json:"from"`
	Why  TakeOverReason `json:"why"`
}

// TakeOverReason is why an owner was replaced.
type TakeOverReason string

// The reasons for a take-over.
const (
	OwnerGone    TakeOverReason = "gone"
	OwnerFaulty  TakeOverReason = "faulty"
	OwnerLeaving TakeOverReason = "leaving" // its node is retired, or is to have a soft copy
)

// Lifecycle events of a directory with standbys. The notifier publishes the first three. Policy publishes the others,
// with the node as With. CopyMended means that the copy is repaired.
const (
	TakenOver      Lifecycle = "taken_over" // Node is the new owner; Detail names the previous one and the reason
	QuorumLost     Lifecycle = "quorum_lost"
	QuorumRestored Lifecycle = "quorum_restored"
	CopyFailed     Lifecycle = "copy_faulty"
	CopyMended     Lifecycle = "copy_mended"
)

// Outcome is the result of the vote among the masters of a directory.
type Outcome string

// The outcomes.
const (
	OutcomeAgreed   Outcome = "agreed"    // a majority has reached a position
	OutcomeAbsent   Outcome = "absent"    // a majority has no copy
	OutcomeWait     Outcome = "wait"      // the result depends on masters that have not reported yet
	OutcomeNoQuorum Outcome = "no_quorum" // too few masters can vote
	OutcomeError    Outcome = "error"     // the only copy that counts is faulty
)

// QuorumChanged records a new outcome of the vote among a directory's masters. The owner accepts writes while the
// newest outcome is [OutcomeAgreed], or none is recorded.
type QuorumChanged struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	Outcome   Outcome     `json:"outcome"`
	Reason    string      `json:"reason,omitempty"` // for operators: which masters do not vote, and why
	At        Instant     `json:"at"`
}

// NodeRetired records that a node leaves the site permanently. It gets no new seats, and its seats move to other nodes.
type NodeRetired struct {
	Node string  `json:"node"`
	At   Instant `json:"at"`
}

// DirectoryRescued records that the site continues from a single node, which may lack the end of the directory's
// history.
type DirectoryRescued struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	// Above is higher than any tag that the lost nodes can have claimed. The site's next tag is higher still.
	Above Tag `json:"above"`
	// Reset is set if the journal does not continue the node's copy, and the operator agreed to discard the journal.
	Reset bool    `json:"reset,omitempty"`
	At    Instant `json:"at"`
}

// Subjects that each match one kind of fact for all directories.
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
