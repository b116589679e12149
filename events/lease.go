package events

import "time"

const (
	// LeaseTerm is how long a lease is good from when its renewal was sent. Holders and those who take a lease
	// away must agree on it, so it is part of the format.
	LeaseTerm = 2500 * time.Millisecond
	// LeaseWait is how long others wait for a lease to run out: their clocks may be a tenth faster.
	LeaseWait = LeaseTerm + LeaseTerm/10
)

// LeaseRenewed says that an incarnation holds the lease of its service at its node. Like [LeaseEnded] it is published
// on the condition that it follows the message which its sender knows, and it replaces the renewal of another
// incarnation only when that has run out.
type LeaseRenewed struct {
	Node        string  `json:"node"`
	Service     string  `json:"service"`
	Incarnation string  `json:"incarnation"`
	Attempt     uint64  `json:"attempt"` // counts the renewals that the incarnation has sent
	At          Instant `json:"at"`
}

// LeaseEnded says that the lease of an incarnation is good no more, and never will be.
type LeaseEnded struct {
	Node        string `json:"node"`
	Service     string `json:"service"`
	Incarnation string `json:"incarnation"`
	// RevokedBy is the node of the notifier that took it away; empty if it was given back.
	RevokedBy string  `json:"revoked_by,omitempty"`
	At        Instant `json:"at"`
}

// LeaseState is what a [Heartbeat] says of its sender's lease.
type LeaseState struct {
	// Taken and Stored are the sequences in POSITIONS of the first renewal, and of the newest one known to be there.
	Taken  uint64 `json:"taken"`
	Stored uint64 `json:"stored"`
	// Attempt is the newest renewal whose term has begun. It is told before it is sent.
	Attempt uint64 `json:"attempt"`
	// Alone says that the lease is extended without the log, because no other NATS server runs.
	Alone bool `json:"alone,omitempty"`
	// Route is where the node's embedded server listens for the others, if it has one.
	Route string `json:"route,omitempty"`
}

// LeaseSubject is where the lease of a service of a node stands. It has a token more than commit positions, and
// "lease" is no directory's id.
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
