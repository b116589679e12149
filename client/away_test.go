//go:build long

package client_test

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/transport"
)

// leave severs a user's link, and returns when the owner has missed it, which takes seconds.
func (s *site) leave(name string) {
	s.t.Helper()
	s.sever(name)
	s.await(name+" is missed", func() bool { return s.known(name).SecondsAway > 0 })
}

func TestSecondWriterIsRefusedWhileTheFirstIsThere(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, soonAway)
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a")
	s.wantRefused("b open n", "busy", s.user("a").ID(), "image feature enable")
	s.play("a write n 1 b; a close n; b write n 2 c")
	s.want("n:abc")
}

func TestWriterThatIsAwayIsDisplacedAndItsWritesAreKept(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, soonAway)
	for name, event := range map[string]func(*site){
		"cut off":          func(*site) {},
		"killed":           func(s *site) { s.user("a").kill(); s.revive("a") },
		"over a restart":   (*site).restart,
		"over a promotion": func(s *site) { s.promoteByForce(s.point()) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withLease(t, "a create n; a create m; a write n 0 a; a flush n; a open m")
			s.configure(api.ClientSetRequest{Window: new(brief)})
			s.leave("a")
			s.play("a write n 0 x; a write m 0 y; a write n 4 z")
			event(s)
			s.play("b write n 1 b")
			s.wantRecovered("a!")
			s.play("a write m 1 y; b write n 2 c")
			s.want("m:yy n.conflict:x...z n:abc")
		})
	}
}

func TestNodesOwnServerDisplacesAWriterThatIsAway(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, soonAway)
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a")
	s.leave("a")
	device, err := s.owner.Exports().Open(s.ctx, directory+"/n")
	must(t, err)
	written := make(chan error, 1)
	device.Write(s.ctx, []byte("b"), 0, true, func(err error) { written <- err })
	must(t, <-written, device.Close(s.ctx))
	s.wantRecovered("a!")
	s.wantRefused("a write n 0 c", "version_mismatch", "another writer")
	s.want("n:b")
}

func TestLateWritesOfADisplacedWriterAreKept(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	sitetest.SetTimeouts(t, soonAway)
	s := newSite(t, brief)
	s.play("a create n; a write n 0 a")
	point := s.point()
	s.play("a write n 4 x")
	s.losePower(point)
	s.play("b write n 1 b")
	s.wantRecovered("a!")
	s.want("n.conflict:....x n:ab")
}

func TestSnapshotIsRefusedWhileALeaseHolderIsAway(t *testing.T) {
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	s := withLease(t, "a create n; a open n; b create m")
	s.leave("a")
	s.play("a write n 0 a; b snapshot m s")
	s.wantRefused("b snapshot n s", "busy", "client evict "+directory+" "+s.user("a").ID())
	s.wantRecovered("a")
	s.play("b snapshot n s")
	s.want("m m@s n:a n@s:a")
}

func TestCachedWritesOutlastTheirClientAndADemotion(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, soonAway)
	s := withLease(t, "a create n; a open n")
	s.leave("a")
	s.play("a write n 0 a; a write n 1 b")
	s.user("a").kill()
	must(t, s.demote())
	s.acquire(events.TagPromoted)
	s.want("n")
	s.revive("a")
	s.wantRecovered("a")
	s.want("n:ab")
}

func TestAbsentClientsAreForgottenWhenAnotherComes(t *testing.T) {
	t.Parallel()
	sitetest.SetTimeouts(t, soonAway)
	for name, c := range map[string]struct {
		keep        api.ClientSetRequest
		state, want string
	}{
		"by age":   {api.ClientSetRequest{KeepFor: new(time.Second)}, api.ClientStale, "a! b!"},
		"by count": {api.ClientSetRequest{KeepMost: new(uint32(1))}, api.ClientDelayed, "a! b"},
		"not yet":  {api.ClientSetRequest{}, api.ClientDelayed, "a b"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.configure(c.keep)
			s.play("a create n; a open n; a remove n; b create m; b open m")
			s.leave("a")
			s.leave("b")
			s.await("both are reported", func() bool { return len(s.status().AbsentClients) == 2 })
			if a := s.known("a"); a.State != c.state {
				t.Errorf("a is %+v, want %s", a, c.state)
			}
			s.play("c join")
			if name == "not yet" {
				s.want("m n.orphan")
			} else {
				s.want("m")
			}
			s.wantRecovered(c.want)
		})
	}
}

func TestSilentLinkIsGivenUpAndTheRequestSentAgain(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a open n")
	s.user("a").link.set(requestsLost)
	written := s.begin("a write n 0 a")
	s.await("a is missed", func() bool { return s.known("a").SecondsAway > 0 })
	s.back("a")
	must(t, <-written)
	s.want("n:a")
}

func TestClientThatWaitsLongForItsResultKeepsItsRights(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	sitetest.ProductionTimeouts(t)
	s := newSite(t, endless)
	s.play("a create n; a open n; b join")
	point := s.point()
	s.play("a write n 0 a")
	s.losePower(point)
	s.back("a")
	s.await("a silent pipe would have ended", func() bool { return s.known("b").SecondsAway > 2*transport.SilenceTimeout.Seconds() })
	s.wantRecovered("b a")
	s.play("a write n 1 b")
	s.want("n:ab")
}

func TestClientThatIsStuckInItsReplayHoldsUpOthersOnlyForAWhile(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, 500*time.Millisecond) // three of these end before its pipe does
	s.play("a join; b join")
	point := s.point()
	s.play("a create n; a write n 0 a; b create m")
	s.losePower(point)
	s.user("a").link.set(replayAnswersLost)
	s.awaitRequest("a", 1)
	s.wantRecovered("b")
	s.sever("a")
	s.wantRecovered("a")
	s.want("m n:a")
}

func TestClientWhoseLogDoesNotReachBackIsEvicted(t *testing.T) {
	t.Parallel()
	for name, evicted := range map[string]bool{"for the first time": false, "again": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.play("a create n; a write n 0 a; a close n")
			if evicted {
				ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
				s.wantRecovered("a!")
			}
			point := s.point()
			s.play("a open n")
			image := s.user("a").images["n"]
			const logBytes = 64 << 20
			for range logBytes/objectBytes + 1 {
				must(t, image.Write(s.ctx, make([]byte, objectBytes), 3*objectBytes), image.Flush(s.ctx))
			}
			s.play("a close n; a write n 2 b")
			s.promoteByForce(point)
			s.wantRecovered("a!")
			s.want("n.conflict:..b n:a")
		})
	}
}
