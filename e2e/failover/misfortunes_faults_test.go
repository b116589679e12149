//go:build medium || long

package failover_test

import (
	"context"
	"math"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/nbd/nbdclient"
)

// longestStart is about how long a site takes to be ready again.
const longestStart = 400 * time.Millisecond

// killPrimary kills the primary under its writers, now and then again while it starts.
// Nothing that it had acknowledged may be missing.
func (m *misfortunes) killPrimary() {
	s := m.Sites[m.primary]
	s.Kill()
	m.loseWriters()
	for range m.random.IntN(3) {
		m.killWithin(s.Launch(), longestStart)
	}
	s.Start()
	m.load.DemandComplete(s)
}

// killWithin kills a process at a random moment.
func (m *misfortunes) killWithin(p *harness.Process, longest time.Duration) {
	moment := time.NewTimer(time.Duration(m.random.Int64N(int64(longest))))
	defer moment.Stop()
	select {
	case <-moment.C:
	case <-p.Ended:
	}
	p.Kill()
}

// killFollower kills a follower. It comes back at once, in its start as well, or later.
func (m *misfortunes) killFollower() {
	s := m.Sites[m.follower()]
	s.Kill()
	if m.random.IntN(3) == 0 {
		return
	}
	for range m.random.IntN(3) {
		m.killWithin(s.Launch(), longestStart)
	}
	s.Start()
}

func (m *misfortunes) cutLink()     { m.Around(m.follower(), (*harness.Link).Cut) }
func (m *misfortunes) silenceLink() { m.Around(m.follower(), (*harness.Link).Stall) }

// restart stops a site in order and starts it again.
func (m *misfortunes) restart() {
	i := m.random.IntN(len(m.Sites))
	s := m.Sites[i]
	if !s.Running() {
		s.Start()
	}
	s.Terminate()
	if i == m.primary {
		m.loseWriters()
	}
	s.Start()
	if i == m.primary {
		m.load.DemandComplete(s)
	}
}

// takenSnapshot is one of all images, with the moments of the load between which it was
// taken.
type takenSnapshot struct {
	name         string
	begun, ended uint64
}

// snapshot takes one of all images at one position, under the writers.
func (m *misfortunes) snapshot() {
	taken := takenSnapshot{name: "s" + uniqueNumber(m.count["snapshot"]), begun: m.load.Work.Tick()}
	m.Sites[m.primary].Must("snap", "create", misfortuneDir+"@"+taken.name)
	taken.ended = m.load.Work.Tick()
	m.snaps = append(m.snaps, taken)
}

// verifySnapshots compares the snapshots of all sites, and removes them. The primary's hold
// what they must, at one position.
func (m *misfortunes) verifySnapshots() {
	m.T.Helper()
	source := m.Sites[m.primary]
	for _, snap := range m.snaps {
		v := m.load.Work.Verify()
		for i, image := range m.load.Images {
			export := image + "@" + snap.name
			source.Contents(export, func(offset uint64, p []byte) { v.Observe(i, offset, p) })
			for _, follower := range m.followers() {
				harness.SameContent(m.T, source, m.Sites[follower], export)
			}
		}
		if err := v.Between(snap.begun, min(snap.ended, math.MaxUint64)).Prefix(); err != nil {
			m.T.Errorf("snapshot %s: %v", snap.name, err)
		}
		source.MustUnused("snap", "remove", misfortuneDir+"@"+snap.name)
	}
	m.snaps = nil
}

// serves reports whether an image can be opened now.
func serves(s *harness.Site, image string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
	defer cancel()
	conn, err := nbdclient.Dial(ctx, "unix", s.Socket, image)
	if err == nil {
		harness.HangUp(conn)
	}
	return err == nil
}

// lookAtFollower cuts a follower off, whatever it is doing, and verifies its content: a prefix of the history, at one
// position over all images.
func (m *misfortunes) lookAtFollower() {
	i := m.follower()
	s := m.Sites[i]
	if !s.Running() {
		s.Start()
	}
	m.Around(i, (*harness.Link).Cut)
	defer m.healLinks()
	if !serves(s, m.load.Images[0]) {
		m.count["not looked at"]++ // its copy is not complete: it is no disk that ever was
		return
	}
	s.Stable(misfortuneDir)
	if err := m.load.CheckImages(s).Prefix(); err != nil {
		m.T.Fatalf("%s, cut off: %v", s.Name, err)
	}
}

// recreateCopy drops a follower's copy and has it made again, and kills either side in the
// middle of that.
func (m *misfortunes) recreateCopy() {
	m.mend()
	s := m.Sites[m.follower()]
	s.RecreateCopy(misfortuneDir)
	if m.random.IntN(2) == 0 {
		m.killWithin(s.Process, longestStart)
		s.Start()
		return
	}
	source := m.Sites[m.primary]
	m.killWithin(source.Process, longestStart)
	m.loseWriters()
	source.Start()
}
