package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"tidemark/client"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestOthersWaitOnlyWhereAnsweredWritesCanBeMissing(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	for name, c := range map[string]struct {
		script string
		event  func(*site)
		waits  bool
	}{
		"restart":                       {"a join", (*site).restart, false},
		"killed owner":                  {"a join", (*site).kill, false},
		"power loss after an end":       {"a join", func(s *site) { s.boot = "next"; s.restart() }, false},
		"power loss without any client": {"", func(s *site) { s.losePower(s.point()) }, false},
		"power loss":                    {"a join", func(s *site) { s.losePower(s.point()) }, true},
		"forced promotion":              {"a join", func(s *site) { s.promoteByForce(s.point()) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.play(c.script)
			tag := s.status().Tag
			c.event(s)
			if now := s.status(); (now.Recovery != nil) != c.waits || now.Tag <= tag {
				t.Fatalf("tag %v after %v, recovery %+v; want one: %t", now.Tag, tag, now.Recovery, c.waits)
			}
			if c.waits {
				s.wantRecovered("a")
			}
			s.play("b create n; b write n 0 b")
		})
	}
}

func TestRecoveryReportsAwaitedClientsAndWhatEachLacks(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; b create m; b open m")
	point, end, b := s.point(), s.status().Position.Position, s.known("b")
	s.play("a write n 0 a; b write m 0 b")
	s.promoteByForce(point)
	s.awaitWaitingFor("a", "b")
	r := s.status().Recovery
	waited := r.WaitingFor[1]
	if r.After != end || r.SecondsLeft <= 0 || r.SecondsLeft > endless.Seconds() || r.SecondsAtMost <= r.SecondsLeft {
		t.Errorf("the recovery after %v is %+v", end, r)
	}
	if waited.State != api.ClientRecovering || waited.ID.String() != s.user("b").ID() || *waited.Gap != (api.Gap{After: end, FromRequest: b.LastRequest + 1}) {
		t.Errorf("b was %+v, and is waited for as %+v", b, waited)
	}
	s.wantRecovered("a b")
	if now := s.known("b"); now.State != api.ClientConnected || now.Gap != nil || now.LastRequest != b.LastRequest+1 {
		t.Errorf("b was %+v, and has recovered as %+v", b, now)
	}
	s.want("m:b n:a")
}

func TestNoClientOvertakesAnAwaitedOne(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a share n; a open n; b open n; c open n")
	point := s.point()
	s.play("a write n 0 a; b write n 0 b")
	s.losePower(point)
	s.back("b", "c")
	written := s.begin("c write n 0 c")
	s.awaitWaitingFor("a", "b")
	impatient, cancel := context.WithTimeout(s.ctx, brief)
	defer cancel()
	device, err := s.owner.Exports().Open(impatient, directory+"/n")
	if err == nil && errors.Join(device.ReadAt(impatient, make([]byte, 1), 0), device.Close(s.ctx)) == nil {
		t.Error("the node's own server is read from in the window")
	}
	s.wantRecovered("a b")
	must(t, <-written)
	s.want("n:c")
}

func TestClientThatIsKilledWhileItWaitsForItsTurnComesBack(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a share n; a open n; b open n")
	point := s.point()
	s.play("a write n 0 a; b write n 0 b; a write n 0 c")
	s.losePower(point)
	for range 2 {
		link := s.user("a").link
		link.set(fair)
		s.await("it has sent its replay", func() bool { return link.hasPassed(bytes.Repeat([]byte("c"), cellBytes)) })
		s.user("a").kill()
		s.revive("a")
	}
	s.wantRecovered("a b")
	s.want("n:c")
}

func TestCopyOfAFolderDoesNotDisplaceAClientThatReplays(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n; a open n; b join")
	point, a := s.point(), s.user("a")
	twin := &user{config: a.config, link: newLink(t, "")}
	twin.config.Data, twin.config.Sites, twin.config.Patience = sitetest.Folder(t), []client.Site{{URL: twin.link.url}}, time.Second
	must(t, os.CopyFS(twin.config.Data, os.DirFS(a.config.Data)))
	s.users["twin"] = twin
	t.Cleanup(twin.kill)
	s.play("a write n 0 a")
	s.losePower(point)
	s.back("a")
	s.await("it has sent its replay", func() bool { return a.link.hasPassed(bytes.Repeat([]byte("a"), cellBytes)) })
	s.back("twin")
	s.revive("twin")
	s.await("the copy is refused", func() bool { return strings.Contains(fmt.Sprint(twin.dir.Check(s.ctx)), "a data folder of its own") })
	s.awaitWaitingFor("a", "b")
	twin.kill()
	s.wantRecovered("a b")
	s.want("n:a")
}

func TestClientThatIsNotAwaitedJoinsTheReplay(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a share n; a open n; b join")
	point := s.point()
	s.play("c write n 0 c; a write n 0 a")
	s.promoteByForce(point)
	s.back("c")
	s.awaitWaitingFor("a", "b", "c")
	s.wantRecovered("a b c")
	s.want("n:a")
}

func TestClientWhosePositionWasPassedReplaysAfterTheOthers(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a create m; a open n")
	point, last := s.point(), s.known("a").LastRequest
	s.play("c write m 0 c; a write n 0 a")
	s.promoteByForce(point)
	s.user("a").link.set(replayAnswersLost)
	s.awaitRequest("a", last+1)
	s.back("c")
	s.await("it has come", func() bool { return s.known("c").ID != 0 })
	s.sever("a")
	s.wantRecovered("a c")
	s.want("m:c n:a")
}

func TestClientThatWaitsForItsResultOutlastsABreak(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	for name, interrupt := range map[string]func(*site){"its link": func(s *site) { s.sever("a") }, "the owner": (*site).kill} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.play("a create n; a open n; b create m")
			point := s.point()
			s.play("b write m 0 b")
			s.losePower(point)
			s.back("a")
			s.awaitWaitingFor("b")
			interrupt(s)
			s.wantRecovered("a b")
			s.play("a write n 0 a")
			s.want("m:b n:a")
		})
	}
}

func TestEvictionEndsAReplayThatWaitsForItsTurn(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n; b create m; b write m 0 x")
	point := s.point()
	s.play("a write n 0 a; b write m 1 b")
	s.losePower(point)
	s.back("b")
	s.await("it has sent its replay", func() bool { return s.user("b").link.hasPassed(bytes.Repeat([]byte("b"), cellBytes)) })
	ask(s, api.ClientEvict, api.ClientRequest{Client: "b"})
	s.wantRecovered("a b!")
	s.want("m.conflict:.b m:x n:a")
}

func TestNewClientIsServedWhenTheWindowEnds(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, brief)
	s.play("a create n")
	s.losePower(s.point())
	s.play("b write n 0 b")
	absent := s.status().AbsentClients
	if len(absent) != 1 || absent[0].Name != "a" || absent[0].State != api.ClientDelayed || absent[0].Gap == nil {
		t.Errorf("absent are %+v", absent)
	}
	s.configure(api.ClientSetRequest{Window: new(endless)})
	s.losePower(s.point())
	s.awaitWaitingFor("b") // and not again for a client that has missed a recovery
	s.wantRecovered("b a")
}

func TestOperatorEndsTheWaitByEvicting(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n; b create m; b write m 0 a; b create l; b open l; b remove l")
	point := s.point()
	s.play("b write m 1 b; b create k; a write n 0 c")
	s.losePower(point)
	s.back("a")
	ask(s, api.ClientEvict, api.ClientRequest{Client: "b"})
	s.wantRecovered("a")
	s.want("m:a n:c")
	s.wantRecovered("b!")
	s.wantRefused("b write m 2 d", "version_mismatch", "must be reopened")
	s.want("m.conflict:.b m:a n:c")
}

func TestClientThatHasSeenWhatIsLostOpensTheWindow(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a share n; a open n; b open n")
	point := s.point()
	s.play("a write n 0 a; b write n 0 b")
	s.startFrom(point, "") // as from a backup: nothing at the site tells of the loss
	s.back("b")
	s.awaitWaitingFor("a", "b")
	s.wantRecovered("a b")
	s.want("n:b")
}

func TestClientThatHasLeftIsNotWaitedFor(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a; a close n")
	s.user("a").dir.Close()
	must(t, s.user("a").Close(s.ctx))
	s.losePower(s.point())
	if r, a := s.status().Recovery, s.known("a"); r != nil || a.ID != 0 {
		t.Errorf("recovery %+v, client %+v", r, a)
	}
}

func TestRefusalNamesObjectVersionsAndWhereWritesAreKept(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, brief)
	s.play("a share n; a write n 2 a")
	found, point := s.status().Position.Position, s.point()
	s.play("b write n 2 b")
	expected := s.status().Position.Position
	s.play("a write n 3 c")
	s.losePower(point)
	s.back("a")
	s.wantError("check", s.user("a").dir.Check(s.ctx), "version_mismatch", "image n", "object 1", found.String(), expected.String(), "n.conflict-")
	s.wantRefused("a read n 2 a", "version_mismatch", "must be reopened")
	if a := s.known("a"); a.State != api.ClientEvicted || a.Refused != 1 {
		t.Errorf("a is %+v", a)
	}
	kept := ask(s, api.ImageList, api.Nothing{})[1]
	metadata := ask(s, api.MetadataList, api.ImageRequest{Image: kept.Image})
	if kept.ConflictOf != "n" || metadata["conflict-client"] != s.user("a").ID() {
		t.Errorf("the write is kept in %+v with %v", kept, metadata)
	}
	s.wantRefused("a close n", "version_mismatch")
	s.play("a write n 3 d")
	s.want("n.conflict:...c n:..ad")
}

func TestCommitOnSharingMakesSafeWhatAnotherBuildsOn(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, c := range map[string]struct {
		on    bool
		step  string
		waits bool
	}{
		"off":            {false, "b write n 1 b", false},
		"write":          {true, "b write n 1 b", true},
		"read":           {true, "b read n 0 a", true},
		"same client":    {true, "a write n 1 b", false},
		"another object": {true, "b write n 2 b", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, endless)
			s.configure(api.ClientSetRequest{CommitOnSharing: &c.on})
			s.play("a share n; a open n; b open n; a write n 7 x; a flush n") // until a flush every write is synced
			var written events.Position
			var done <-chan error
			func() {
				s.syncs.Lock()
				defer s.syncs.Unlock()
				s.play("a write n 0 a")
				written, done = s.status().Position.Position, s.begin(c.step)
				if !c.waits {
					must(t, <-done)
					return
				}
				select {
				case err := <-done:
					t.Fatalf("answered while nothing becomes safe: %v", err)
				case <-time.After(brief):
				}
			}()
			if c.waits {
				must(t, <-done)
				if safe := s.status().Safe.Position; safe < written {
					t.Errorf("answered with %v safe, which is before %v", safe, written)
				}
			}
		})
	}
}

func TestWriteWhoseSyncHasFailedIsNotFlushedAndIsReplayed(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a; a flush n") // until a flush every write is synced
	point := s.point()
	s.syncs.Lock()
	err := s.step("a write n 1 b")
	s.failing.Store(true)
	s.syncs.Unlock()
	must(t, err)
	impatient, cancel := context.WithTimeout(s.ctx, 5*brief)
	defer cancel()
	if s.user("a").images["n"].Flush(impatient) == nil {
		t.Error("a flush succeeds while syncs fail")
	}
	s.failing.Store(false)
	s.losePower(point)
	s.wantRecovered("a")
	s.want("n:ab")
}

func TestRequestFailsOnTimeoutAndIsNotSentLater(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n")
	const timeout = 2 * time.Second // enough for a busy machine to serve it before
	s.join("b", client.Config{Patience: timeout})
	s.play("b write n 0 a")
	s.sever("b")
	began := time.Now()
	s.wantRefused("b write n 1 b", "timeout", directory, timeout.String())
	if waited := time.Since(began); waited < timeout/2 {
		t.Errorf("it has waited for %v", waited)
	}
	s.back("b")
	s.await("b is served again", func() bool { return s.step("b write n 2 c") == nil })
	s.want("n:a.c")
}
