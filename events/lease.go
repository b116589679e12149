package events

import "time"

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
	// Alone is set if the lease is extended without the log, because no other NATS server runs.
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
