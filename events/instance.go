package events

// The names of the services that host directories. A running service on one node is an instance.
const (
	ServiceJournal  = "journal"
	ServiceReplayer = "replayer"
)

// ServiceOf returns the service that hosts a directory in a role.
func ServiceOf(r Role) string {
	if r == Master {
		return ServiceJournal
	}
	return ServiceReplayer
}

// Heartbeat reports that one service of a node is alive. It is published at least every second, and not stored.
type Heartbeat struct {
	Node        string `json:"node"`
	Service     string `json:"service"`
	Incarnation string `json:"incarnation"` // new at each start of the process
	// Data is the id of the process's data folder.
	Data string `json:"data,omitempty"`
	Traits
	// Lease is nil if the log is not replicated.
	Lease   *LeaseState `json:"lease,omitempty"`
	Leaving bool        `json:"leaving"` // set in the last heartbeat of a clean stop
	At      Instant     `json:"at"`
}

// InstanceAdded records the first heartbeat of a service of a node, or of a new incarnation of it. It is repeated once
// if a notifier of an earlier release left out the failure timeout.
type InstanceAdded struct {
	Node        string `json:"node"`
	Service     string `json:"service"`
	Incarnation string `json:"incarnation"`
	Traits
	// Lease is [LeaseState.Taken]; zero for an incarnation that has no lease.
	Lease uint64  `json:"lease,omitempty"`
	At    Instant `json:"at"`
}

// Traits are the properties that a node reports for the placement of copies, and for peers.
type Traits struct {
	// Zone is the node's failure domain, such as a rack or a room. If it is empty, the node fails independently of all
	// others.
	Zone string `json:"zone,omitempty"`
	// Seats is set by a release that distinguishes a copy's seat from the owner's.
	Seats bool `json:"seats,omitempty"`
	// Soft is set by a release that supports the role [SoftMaster].
	Soft bool `json:"soft,omitempty"`
	// URL is where other sites reach the node; empty unless the site's NATS is a cluster.
	URL string `json:"url,omitempty"`
	// FailureTimeout is zero unless the site's NATS is a cluster, and up to release 0.2.0.
	FailureTimeout FailureTimeout `json:"failure_timeout,omitempty"` // nanoseconds
}

// ReasonSilent is the reason for removing an instance whose heartbeats have stopped.
const ReasonSilent = "silent"

// InstanceRemoved records that a service of a node stopped cleanly, or that its heartbeats ceased.
type InstanceRemoved struct {
	Node        string  `json:"node"`
	Service     string  `json:"service"`
	Incarnation string  `json:"incarnation"`
	Reason      string  `json:"reason"` // "left" or [ReasonSilent]
	At          Instant `json:"at"`
}

func instanceSubject(node, service string) string {
	return "tidemark.instance." + Token(node) + "." + Token(service)
}

func (*Heartbeat) Kind() string       { return "heartbeat" }
func (*InstanceAdded) Kind() string   { return "instance_added" }
func (*InstanceRemoved) Kind() string { return "instance_removed" }

func (f *Heartbeat) Subject() string       { return HeartbeatSubject(f.Node, f.Service) }
func (f *InstanceAdded) Subject() string   { return instanceSubject(f.Node, f.Service) }
func (f *InstanceRemoved) Subject() string { return instanceSubject(f.Node, f.Service) }
