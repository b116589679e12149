package events

import (
	"cmp"
	"time"
)

// The names of the services that host directories. A running service on one node is an instance.
const (
	ServiceJournal  = "journal"
	ServiceReplayer = "replayer"
)

// ServiceOf returns the service that hosts the owner's seat of a directory in a role: the journal service for a
// primary, and the replayer for a replica.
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
	// Lease is nil if the site's streams are not replicated.
	Lease   *LeaseState `json:"lease,omitempty"`
	Leaving bool        `json:"leaving"` // set in the last heartbeat of a clean stop
	At      Instant     `json:"at"`
}

// InstanceAdded records the first heartbeat of a service of a node, or of a new incarnation of it. It is repeated once
// if a notifier of release 0.6.0 has left out the level.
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
	// URL is where other sites reach the node; empty unless the site's NATS is a cluster.
	URL string `json:"url,omitempty"`
	// FailureTimeout is zero unless the site's NATS is a cluster.
	FailureTimeout FailureTimeout `json:"failure_timeout,omitempty"` // nanoseconds
	// Authority is the certificate, in PEM, of the site's own authority, if that has signed the certificate at URL.
	Authority string `json:"authority,omitempty"`
	// Level is the protocol level of the node's release.
	Level Level `json:"level,omitempty"`

	// A node always sets these, because release 0.6.0 refuses some commands beside a node that does not.
	Seats       bool `json:"seats,omitempty"`
	Soft        bool `json:"soft,omitempty"`
	PairingKeys bool `json:"pairing_keys,omitempty"`
	Drills      bool `json:"drills,omitempty"`
	Ends        bool `json:"ends,omitempty"`
}

// FormerIncarnations is how many ended incarnations of each instance a site remembers, and so refuses to add again.
const FormerIncarnations = 16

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

const (
	// LeaseTerm is how long a lease is valid after its renewal was sent. The owner of a lease and the nodes that revoke it
	// must agree on it, so it is part of the format.
	LeaseTerm = 2500 * time.Millisecond
	// LeaseWait is how long other nodes wait for a lease to expire: their clocks may be a tenth faster.
	LeaseWait = LeaseTerm + LeaseTerm/10
)

// LeaseRenewed records that an incarnation holds the lease of its service at its node. Like [LeaseEnded], it is
// published on condition that the subject's last message is the one that the sender has seen. It replaces the renewal
// of another incarnation only after that has expired.
type LeaseRenewed struct {
	Node        string  `json:"node"`
	Service     string  `json:"service"`
	Incarnation string  `json:"incarnation"`
	Attempt     uint64  `json:"attempt"` // counts the renewals that the incarnation has sent
	At          Instant `json:"at"`
}

// LeaseEnded records that the lease of an incarnation has ended permanently.
type LeaseEnded struct {
	Node        string `json:"node"`
	Service     string `json:"service"`
	Incarnation string `json:"incarnation"`
	// RevokedBy is the node of the notifier that revoked the lease, or empty if the instance released it.
	RevokedBy string  `json:"revoked_by,omitempty"`
	At        Instant `json:"at"`
}

// LeaseState is the state of the sender's lease, as reported in a [Heartbeat].
type LeaseState struct {
	// Taken and Stored are the sequences in POSITIONS of the first renewal, and of the newest one known to be stored.
	Taken  uint64 `json:"taken"`
	Stored uint64 `json:"stored"`
	// Attempt is the newest renewal whose term has begun. It is announced here before the renewal is sent.
	Attempt uint64 `json:"attempt"`
	// Alone is set if the lease is extended without a stored renewal, because no other NATS server runs.
	Alone bool `json:"alone,omitempty"`
	// Route is the address at which the node's embedded server, if it has one, listens for the other servers.
	Route string `json:"route,omitempty"`
}

// LeaseSubject returns the subject of the lease of a service of a node. It cannot clash with a commit position: it has
// one token more, and "lease" is not a directory id.
func LeaseSubject(node, service string) string {
	return leasePrefix + Token(node) + "." + Token(service)
}

const (
	leasePrefix = "tidemark.position.lease."
	// LeasesSubject matches all leases.
	LeasesSubject = leasePrefix + "*.*"
)

func (*LeaseRenewed) Kind() string { return "lease_renewed" }
func (*LeaseEnded) Kind() string   { return "lease_ended" }

func (f *LeaseRenewed) Subject() string { return LeaseSubject(f.Node, f.Service) }
func (f *LeaseEnded) Subject() string   { return LeaseSubject(f.Node, f.Service) }

// The range of a [FailureTimeout]. The default is also the minimum, because a lease must have time to expire.
const (
	FailureTimeoutDefault = 3 * time.Second
	FailureTimeoutMax     = 30 * time.Second
)

// FailureTimeout is roughly how long a node of a cluster may be silent before the others continue without it. Zero
// means the default. It lengthens waits but never [LeaseTerm], so fencing stays safe if nodes have different values.
type FailureTimeout time.Duration

// Duration returns the effective timeout.
func (f FailureTimeout) Duration() time.Duration {
	return cmp.Or(time.Duration(f), FailureTimeoutDefault)
}

// Scale adapts a wait that was chosen for the default failure timeout to the timeout f. If f is twice the default, the
// wait doubles. Scale never shortens the wait, so an f of zero leaves it unchanged.
func (f FailureTimeout) Scale(wait time.Duration) time.Duration {
	factor := float64(f) / float64(FailureTimeoutDefault)
	return max(wait, time.Duration(float64(wait)*factor))
}
