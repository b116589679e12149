package natsd

import (
	"time"
	_ "unsafe" // for go:linkname

	"tidemark/events"
)

// The server has no option for how long a group of replicas waits for its leader. These are its own variables.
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

// electionsShortened is settled before any server can run, which reads the variables without a lock. One that is
// alone elects nobody.
var electionsShortened = shortenElections() //nolint:gochecknoglobals // set once, before main

// shortenElections has a dead leader replaced after about 2 s instead of 5, and one that is cut off, which answers
// with the past, give up after 5 s instead of 20. It reports false, and changes nothing,
// if the variables do not hold what this version of the server is known to deliver: then they are not the server's.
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

// TimeElections fits elections to a failure timeout. They are those of the whole process, so no server may be running
// when the timeout changes.
func TimeElections(f events.FailureTimeout) {
	if electionsShortened && maxElectionTimeout != f.Duration() {
		setElections(f)
	}
}
