// Package timeouts defines the time limits that the parts of the policy service share.
package timeouts

import (
	"time"

	"tidemark/events"
)

// Timeouts are the time limits of the service. Only tests use values other than the defaults.
//
// The struct tag marks those that expire in normal operation: they pace work, or end the wait for a lost reply.
type Timeouts struct {
	// Role is how long a command waits for a node to change a directory's role, or to discard a copy.
	Role time.Duration
	// Quorum is how long a change waits for a log that has lost its quorum.
	Quorum time.Duration
	// FirstRound is how long a command that follows a tree waits for the directories that exist already.
	FirstRound time.Duration
	// Events is how long a snapshot of a control stream waits for the notifier to publish the events of what it covers.
	Events time.Duration

	// Consent is the age at which a proposed promotion is no longer carried out. It must stay below state.ProposalTimeout.
	Consent time.Duration `expires:"normally"`
	// Settle is how long a command that is already durable waits for its effect, so that the next command sees the effect.
	Settle time.Duration `expires:"normally"`
	// Election is how long a replicated log may be silent without having lost its quorum.
	Election time.Duration `expires:"normally"`
	// CatchUp is how long a controller round waits for its streams before it logs a warning and retries.
	CatchUp time.Duration `expires:"normally"`
	// Request bounds the connection to a site, and then the requests about its copy.
	Request time.Duration `expires:"normally"`
	// Holder bounds the request to a directory's host before a removal, or for the clone of an image.
	Holder time.Duration `expires:"normally"`
	// ClusterStatus is how long `cluster status` waits for the hosts. It exceeds an owner's wait for a silent log.
	ClusterStatus time.Duration `expires:"normally"`
	// Arrival is how long a promotion waits for entries that only another site has, such as a recent demotion.
	Arrival time.Duration `expires:"normally"`
	// Dial bounds the connection to a peer.
	Dial time.Duration `expires:"normally"`
	// Join bounds the import of a token.
	Join time.Duration `expires:"normally"`
	// NewToken is how long a refused token is retried: a site's NATS server may accept a new one up to 5 s late.
	NewToken time.Duration `expires:"normally"`
	// Visit bounds a hello to another site: the connection, the request, and that site's hello in return.
	Visit time.Duration `expires:"normally"`
	// ReturnVisit bounds the hello in return, for which the other site waits.
	ReturnVisit time.Duration `expires:"normally"`
	// ContactLost is how long hellos must fail before contact counts as lost. It allows for a site that restarts or admits
	// a new peer.
	ContactLost time.Duration `expires:"normally"`
	// Hello is the approximate interval between hellos to a reachable peer.
	Hello time.Duration `expires:"normally"`
	// List bounds the request to a peer for all its directories of a pool.
	List time.Duration `expires:"normally"`
	// Survey is how long a command waits for the lists of all peers. It is shorter than the caller's own timeout.
	Survey time.Duration `expires:"normally"`
	// Compact is the interval between two checks of the control streams' sizes.
	Compact time.Duration `expires:"normally"`
}

// Default returns the production timeouts.
func Default() Timeouts {
	return Timeouts{
		Role:          30 * time.Second,
		Quorum:        10 * time.Second,
		FirstRound:    10 * time.Second,
		Events:        time.Minute,
		Consent:       15 * time.Second,
		Settle:        5 * time.Second,
		Election:      5 * time.Second,
		CatchUp:       5 * time.Second,
		Request:       2 * time.Second,
		Holder:        10 * time.Second,
		ClusterStatus: 3 * time.Second,
		Arrival:       2 * time.Second,
		Dial:          5 * time.Second,
		Join:          10 * time.Second,
		NewToken:      6 * time.Second,
		Visit:         15 * time.Second,
		ReturnVisit:   8 * time.Second,
		ContactLost:   5 * time.Second,
		Hello:         time.Minute,
		List:          15 * time.Second,
		Survey:        20 * time.Second,
		Compact:       5 * time.Second,
	}
}

// Scaled lengthens the timeouts that must outlast an election.
func (t Timeouts) Scaled(f events.FailureTimeout) Timeouts {
	t.Quorum = f.Scale(t.Quorum)
	t.Election = f.Scale(t.Election)
	return t
}
