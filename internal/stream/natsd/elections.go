package natsd

import (
	"time"
	_ "unsafe" // for go:linkname

	"tidemark/events"
)

// The server has no option for its election timeouts, so this links to its variables.
//
//nolint:gochecknoglobals // they are not ours
var (
	//go:linkname minElectionTimeout github.com/nats-io/nats-server/v2/server.minElectionTimeout
	minElectionTimeout time.Duration
	//go:linkname maxElectionTimeout github.com/nats-io/nats-server/v2/server.maxElectionTimeout
	maxElectionTimeout time.Duration
	//go:linkname leaderHeartbeat github.com/nats-io/nats-server/v2/server.hbInterval
	leaderHeartbeat time.Duration
	//go:linkname lostQuorumInterval github.com/nats-io/nats-server/v2/server.lostQuorumInterval
	lostQuorumInterval time.Duration
	//go:linkname lostQuorumCheck github.com/nats-io/nats-server/v2/server.lostQuorumCheck
	lostQuorumCheck time.Duration
)

// electionsShortened is set before any server can run, because servers read the variables without a lock. A single
// server holds no elections.
var electionsShortened = shortenElections() //nolint:gochecknoglobals // set once, before main

// shortenElections has a dead leader replaced after about 2 s instead of 5, and a partitioned leader, which serves
// stale data, step down after 5 s instead of 20. It changes nothing and returns false if the variables do not hold this
// server version's known defaults, because they are then not the server's.
func shortenElections() bool {
	if minElectionTimeout != 4*time.Second || maxElectionTimeout != 9*time.Second || leaderHeartbeat != time.Second ||
		lostQuorumInterval != 10*time.Second || lostQuorumCheck != 10*time.Second {
		return false
	}
	leaderHeartbeat, lostQuorumCheck = 500*time.Millisecond, time.Second
	setElections(0)
	return true
}

func setElections(f events.FailureTimeout) {
	minElectionTimeout, maxElectionTimeout, lostQuorumInterval = f.Duration()/2, f.Duration(), f.Scale(4*time.Second)
}

// TimeElections adapts the election timeouts to a failure timeout. They are global to the process, so no server may be
// running when the timeout changes.
func TimeElections(f events.FailureTimeout) {
	if electionsShortened && maxElectionTimeout != f.Duration() {
		setElections(f)
	}
}
