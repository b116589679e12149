package client_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/vmihailenco/msgpack/v5/msgpcode"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// entries returns how many the journal has.
func (s *site) entries() uint64 { return s.status().Position.Entries }

func (s *site) awaitRequest(name string, number uint64) {
	s.t.Helper()
	s.await(fmt.Sprintf("the journal has request %d of %s", number, name), func() bool { return s.known(name).LastRequest >= number })
}

// interruptions are what may follow when a client does not hear its answers.
func interruptions() map[string]func(s *site, before disk) {
	return map[string]func(*site, disk){
		"new connection":           func(s *site, _ disk) { s.sever("a") },
		"killed owner":             func(s *site, _ disk) { s.kill() },
		"power loss that keeps it": func(s *site, _ disk) { s.losePower(s.point()) },
		"power loss that takes it": (*site).losePower,
	}
}

func TestWritesWhoseAnswersAreLostAreCarriedOutOnce(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	const writes = 200
	for name, interrupt := range interruptions() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.play("a create n; a open n")
			point, last, entries := s.point(), s.known("a").LastRequest, s.entries()
			s.user("a").link.set(answersLost)
			var all []<-chan error
			for i := range writes {
				all = append(all, s.begin(fmt.Sprintf("a write n %d %c", i%8, 'a'+i%8)))
			}
			s.awaitRequest("a", last+writes)
			interrupt(s, point)
			s.back("a")
			for _, done := range all {
				must(t, <-done)
			}
			const others = 10 // claims and notices
			if more := s.entries() - entries; more < writes || more > writes+others {
				t.Errorf("%d writes have made %d entries", writes, more)
			}
			s.want("n:abcdefgh")
		})
	}
}

func TestResentWriteDoesNotUndoALaterOneAndCanBeReplayed(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a share n; a open n; b open n")
	point, last := s.point(), s.known("a").LastRequest
	s.user("a").link.set(answersLost)
	written := s.begin("a write n 0 a")
	s.awaitRequest("a", last+1)
	s.play("b write n 0 b")
	s.sever("a")
	s.back("a")
	must(t, <-written)
	s.want("n:b")
	s.losePower(point) // the answer that was rebuilt has to have the versions
	s.wantRecovered("a b")
	s.want("n:b")
}

func TestLostRequestsAreSentAgain(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a open n")
	link := s.user("a").link
	link.set(requestsLost)
	written, created := s.begin("a write n 0 a"), s.begin("a create m")
	s.await("the write is lost", func() bool { return link.lostBytes() > cellBytes })
	link.set(severed)
	s.back("a")
	must(t, <-written, <-created)
	s.want("m n:a")
}

func TestOperationWhoseAnswerIsLostIsCarriedOutOnce(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	// Each of these would fail the second time.
	operations := map[string]string{"a create m": "m n", "a rename n m": "m", "a remove n": "", "a snapshot n s": "n n@s"}
	for name, interrupt := range interruptions() {
		for step, want := range operations {
			if name != "new connection" && step != "a create m" {
				continue
			}
			t.Run(name+"/"+step, func(t *testing.T) {
				t.Parallel()
				s := newSite(t, endless)
				s.play("a create n")
				point, last := s.point(), s.known("a").LastRequest
				done := s.beginUnheard(step)
				s.awaitRequest("a", last+1)
				interrupt(s, point)
				s.back("a")
				must(t, <-done)
				s.want(want)
				if name == "new connection" {
					s.losePower(point)
					s.wantRecovered("a")
					s.want(want)
				}
			})
		}
	}
}

// beginUnheard begins an operation of a, whose answer is lost. Those of the calls before it are not: an operation is
// answered only when it is safe.
func (s *site) beginUnheard(step string) <-chan error {
	s.t.Helper()
	entries := s.entries()
	s.syncs.Lock()
	defer s.syncs.Unlock()
	done := s.begin(step)
	s.await("the operation is begun", func() bool { return s.entries() > entries })
	s.user("a").link.set(answersLost)
	return done
}

func TestOperationThatWasOnlyBegunIsFinishedOnceAndCanBeReplayed(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a join")
	point, entries := s.point(), s.entries()
	s.syncs.Lock()
	created := s.begin("a create n")
	s.await("the operation is begun", func() bool { return s.entries() > entries })
	begun := s.point()
	s.sever("a")
	s.syncs.Unlock()
	s.startFrom(begun, "")
	s.back("a")
	must(t, <-created)
	s.play("a rename n m; a write m 0 a")
	s.want("m:a")
	s.promoteByForce(point)
	s.wantRecovered("a")
	s.want("m:a")
}

func TestCreationIsAnsweredAsItWasThoughTheImageIsGone(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a join; b join")
	created := s.beginUnheard("a create n")
	s.awaitRequest("a", 1)
	s.play("b remove n")
	s.restart()
	s.back("a")
	must(t, <-created)
	s.want("")
}

func TestOperationThatHasFailedIsNotReplayed(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, brief)
	s.play("a join")
	point := s.point()
	s.play("b create n")
	s.wantRefused("a create n 2", "exists")
	s.wantRefused("a write l 0 a", "not_found")
	s.play("a create m")
	s.losePower(point)
	s.wantRecovered("a")
	s.want("m")
}

func TestClosingWhoseAnswerIsLostEndsTheHold(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a open n")
	last := s.known("a").LastRequest
	done := s.beginUnheard("a close n")
	s.awaitRequest("a", last+1)
	s.sever("a")
	s.back("a")
	must(t, <-done)
	s.play("b remove n")
	s.want("")
}

func TestReplayedRemovalWhoseAnswerIsLostIsCarriedOutOnce(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n")
	point, last := s.point(), s.known("a").LastRequest
	s.play("a remove n; a create n 2")
	s.losePower(point)
	s.user("a").link.set(replayAnswersLost)
	s.awaitRequest("a", last+1)
	s.sever("a")
	s.wantRecovered("a")
	s.want("n/2")
}

func TestGrowthThatComesLateShrinksNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; b join")
	a := s.user("a")
	a.link.loseFrom(binary.BigEndian.AppendUint32([]byte{msgpcode.Uint32}, 5*objectBytes))
	grown := make(chan error, 1)
	go func() { grown <- a.dir.Resize(s.ctx, "n", 5*objectBytes, false) }()
	s.await("the request is lost", func() bool { return a.link.lostBytes() > 0 })
	s.play("b resize n 6; b write n 10 b; b close n")
	s.sever("a")
	s.back("a")
	s.wantError("the growth", <-grown, "busy", "shrink")
	s.want("n/6:..........b")
}

func TestWriteThatWasGivenUpIsNotSentAgain(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a open n")
	s.sever("a")
	impatient, cancel := context.WithTimeout(s.ctx, brief)
	defer cancel()
	if s.user("a").images["n"].Write(impatient, []byte("a"), 0) == nil {
		t.Error("a write is answered without an owner")
	}
	s.back("a")
	s.play("a write n 1 b")
	s.want("n:.b")
}

func TestRecoveryOutlastsACrashInItsMiddle(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	for name, crash := range map[string]func(s *site, begun disk){
		"answers to replays are lost": func(s *site, _ disk) { s.sever("a") },
		"client":                      func(s *site, _ disk) { s.user("a").kill(); s.revive("a") },
		"owner":                       func(s *site, _ disk) { s.kill() },
		"owner ends in order":         func(s *site, _ disk) { s.restart() },
		"power, keeping the replays":  func(s *site, _ disk) { s.losePower(s.point()) },
		"power, taking the replays":   (*site).losePower,
		"both":                        func(s *site, begun disk) { s.user("a").kill(); s.losePower(begun); s.revive("a") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.play("a share n; a open n; b open n")
			point, last := s.point(), s.known("a").LastRequest
			s.play("b write n 0 a; a write n 0 b; a create m; b write n 1 c; a write m 0 d; a write n 1 e; b rename m l")
			s.losePower(point)
			begun := s.point()
			s.user("a").link.set(replayAnswersLost)
			s.back("b")
			s.awaitRequest("a", last+1)
			crash(s, begun)
			s.awaitWaitingFor("a", "b")
			s.wantRecovered("a b")
			s.want("l:d n:be")
		})
	}
}

func TestClientThatWasKilledReplaysFromItsFolder(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n")
	point, id := s.point(), s.user("a").ID()
	s.play("a write n 0 a; a create m; a write m 0 b; a remove m")
	s.user("a").kill()
	s.promoteByForce(point)
	s.revive("a")
	s.wantRecovered("a")
	if a := s.known("a"); s.user("a").ID() != id || len(a.Open) > 0 {
		t.Errorf("client %s has come back as %+v", id, a)
	}
	s.want("n:a")
}

func TestImagesThatAKilledClientHadOpenAreGivenUpInTheReplayToo(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n; a create m; a view m; b join")
	point := s.point()
	s.play("a write n 0 a")
	s.user("a").kill()
	s.revive("a")
	s.wantRecovered("a")
	s.play("b write n 1 b; b remove m")
	s.losePower(point)
	s.wantRecovered("a b")
	s.want("n:ab")
}

func TestClientWhoseLeavingIsLostStartsOver(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a; b join")
	point := s.point()
	s.play("a close n")
	s.user("a").dir.Close()
	must(t, s.user("a").Close(s.ctx))
	s.promoteByForce(point)
	s.revive("a")
	s.wantRecovered("a b")
	s.play("b write n 1 b")
	s.want("n:ab")
}

// The second loss takes back the first recovery, and what was done after it.
func TestWhatWasReplayedIsReplayedAgain(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	for name, again := range map[string]string{"with the same numbers": "a join", "with yet others": "a create j; a remove j"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, brief)
			s.play("a join; b join")
			point := s.point()
			s.play("b create n; b create m; b write n 0 a; b write m 0 b")
			s.losePower(point)
			s.wantRecovered("a")
			s.play("a create k")
			point = s.point()
			s.wantRecovered("b")
			s.play("b write n 1 c; b write k 0 k; b create l; b write l 0 l; b write m 1 d")
			s.losePower(point)
			s.wantRecovered("a")
			s.play(again)
			s.wantRecovered("b")
			s.play("b write n 2 e; b write m 2 f; b write k 1 k; b write l 1 l")
			s.want("k:kk l:ll m:bdf n:ace")
		})
	}
}

func TestClientThatWasClearedHasItsWritesKept(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, brief)
	s.play("a create n; a write n 0 a; a flush n")
	point := s.point()
	s.play("a write n 1 b")
	s.losePower(point)
	s.awaitWindowsEnd()
	if cleared := ask(s, api.ClientClear, api.ClientRequest{Client: "a"}); len(cleared) != 1 || s.known("a").ID != 0 {
		t.Fatalf("cleared are %+v", cleared)
	}
	s.wantRecovered("a!")
	s.want("n.conflict:.b n:a")
}
