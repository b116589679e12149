package events

// The services that hold directories, as instances name them.
const (
	ServiceJournal  = "journal"
	ServiceReplayer = "replayer"
)

// ServiceOf returns the service that holds a directory in a role.
func ServiceOf(r Role) string {
	if r == Master {
		return ServiceJournal
	}
	return ServiceReplayer
}

// Heartbeat says that one service of a node lives. It is published at least every second and
// not stored.
type Heartbeat struct {
	Node        string `json:"node"`
	Service     string `json:"service"`
	Incarnation string `json:"incarnation"` // new at each start of the process
	// Data is the id of the process's data folder.
	Data string `json:"data,omitempty"`
	Traits
	// Lease is nil where the log is not replicated.
	Lease   *LeaseState `json:"lease,omitempty"`
	Leaving bool        `json:"leaving"` // the last one, of a clean stop
	At      Instant     `json:"at"`
}

// InstanceAdded says that a service of a node was heard for the first time, or under
// a new incarnation. It is repeated once if a notifier of an earlier release left out the failure timeout.
type InstanceAdded struct {
	Node        string `json:"node"`
	Service     string `json:"service"`
	Incarnation string `json:"incarnation"`
	Traits
	// Lease is [LeaseState.Taken]; zero for an incarnation that has no lease.
	Lease uint64  `json:"lease,omitempty"`
	At    Instant `json:"at"`
}

// Traits are what a node says of itself for the placement of copies, and for peers.
type Traits struct {
	// Zone names what fails together with the node: a rack, a room. Empty: nothing else does.
	Zone string `json:"zone,omitempty"`
	// Seats is set by a version that tells a copy's seat from the owner's.
	Seats bool `json:"seats,omitempty"`
	// Soft is set by a version that knows the role [SoftMaster].
	Soft bool `json:"soft,omitempty"`
	// URL is where other sites reach the node; empty unless the site's NATS is a cluster.
	URL string `json:"url,omitempty"`
	// FailureTimeout is zero unless the site's NATS is a cluster, and up to release 0.2.0.
	FailureTimeout FailureTimeout `json:"failure_timeout,omitempty"` // nanoseconds
}

// ReasonSilent is why an instance was removed that was not heard any more.
const ReasonSilent = "silent"

// InstanceRemoved says that a service of a node left or fell silent.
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
