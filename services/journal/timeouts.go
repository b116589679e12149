package journal

import (
	"time"

	"tidemark/events"
)

// Timeouts are the time limits of the service. Only tests set other values than [DefaultTimeouts].
//
// The tag marks those that expire in normal operation: they pace work, or end the wait for a reply that was lost.
type Timeouts struct {
	// Full is how long writes wait for space in a full journal or disk, so that no NBD request blocks forever.
	Full time.Duration
	// Append is how long a batch waits for a single server that does not answer. The next opening of the directory
	// finds out whether it was stored.
	Append time.Duration
	// Drain is how long a directory that closes may take to apply and commit its journal.
	Drain time.Duration
	// FrontClose is how long a directory that closes waits for its front log, which then finishes closing by itself.
	FrontClose time.Duration
	// Quorum is how long changes wait for a quorum: longer than a take-over, shorter than a guest's disk or the command
	// line waits.
	Quorum time.Duration
	// Release is how long a copy may take to close when another one can take its place.
	Release time.Duration
	// LagGrace is how long a follower, or a copy in the site, may lag by too many bytes. It is shorter than Full, and
	// longer than the interval between the commits of one that keeps up: a burst is no reason to disconnect it.
	LagGrace time.Duration
	// ReplicaSilence is how long a replica may be silent. It reports at least every 3 s, so it may miss once.
	ReplicaSilence time.Duration
	// SiteAway is how long a synchronous flush waits until the other site counts as away: longer than a follower takes
	// to notice a dead link and dial again.
	SiteAway time.Duration
	// CloneSilence is how long the host of a clone's source may report no progress while it builds the clone.
	CloneSilence time.Duration
	// TrashRead bounds the read of a piece of a removed image from another directory.
	TrashRead time.Duration

	// ClientAway is how long a client may be disconnected before it counts as away: longer than it needs to come back
	// after a restart of either end. It is also how long a second writer waits for a connected one, so that a guest can
	// move from one host to another.
	ClientAway time.Duration `expires:"normally"`
	// Election is how long a replicated log may be silent without having lost its quorum.
	Election time.Duration `expires:"normally"`
	// StaleLeader is how long a leader that was cut off may go on answering with an old end of the log.
	StaleLeader time.Duration `expires:"normally"`
	// ReleaseFaulty replaces Release for a copy that is known to be faulty.
	ReleaseFaulty time.Duration `expires:"normally"`
	// DiskCheck is the interval between checks of the owner's copy; see [diskProbe].
	DiskCheck time.Duration `expires:"normally"`
	// Announce bounds a request to a replicated log that must delay nothing else.
	Announce time.Duration `expires:"normally"`
	// CloseNotice is how long a directory waits for its events to be published before it closes for its clients.
	CloseNotice time.Duration `expires:"normally"`
	// Acquire is how long the node expects an acquire after policy has mapped a directory to it.
	Acquire time.Duration `expires:"normally"`
	// Resume is how long sessions wait for their directory to come back after the node was presumed dead.
	Resume time.Duration `expires:"normally"`
	// Accept is how long a client may take to accept the connection that it was offered.
	Accept time.Duration `expires:"normally"`
	// RepairDial bounds an attempt to reach another site for a repair.
	RepairDial time.Duration `expires:"normally"`
	// PeerRequest bounds the requests to one peer about one pool.
	PeerRequest time.Duration `expires:"normally"`
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{
		Full:           30 * time.Second,
		Append:         30 * time.Second,
		Drain:          30 * time.Second,
		FrontClose:     10 * time.Second,
		Quorum:         15 * time.Second,
		Release:        10 * time.Second,
		LagGrace:       10 * time.Second,
		ReplicaSilence: 7 * time.Second,
		SiteAway:       4 * time.Second,
		CloneSilence:   30 * time.Second,
		TrashRead:      30 * time.Second,
		ClientAway:     5 * time.Second,
		Election:       5 * time.Second,
		StaleLeader:    5 * time.Second,
		ReleaseFaulty:  time.Second,
		DiskCheck:      time.Second,
		Announce:       2 * time.Second,
		CloseNotice:    time.Second,
		Acquire:        10 * time.Second,
		Resume:         30 * time.Second,
		Accept:         2 * time.Second,
		RepairDial:     5 * time.Second,
		PeerRequest:    5 * time.Second,
	}
}

// scaled lengthens the timeouts that must outlast an election.
func (t Timeouts) scaled(f events.FailureTimeout) Timeouts {
	t.Quorum = f.Scale(t.Quorum)
	t.Election = f.Scale(t.Election)
	t.StaleLeader = f.Scale(t.StaleLeader)
	t.Resume = f.Scale(t.Resume)
	return t
}
