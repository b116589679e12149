package client_test

import (
	"os"
	"path/filepath"
	"testing"

	"tidemark/client"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestImageThatAnAbsentClientHasOpenIsSparedUntilItIsEvicted(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a snapshot n s; a write n 0 a; a create m; a view m; b join")
	destructions := []func() error{
		func() error { return s.step("b remove m") },
		func() error { return s.step("b resize n 1") },
		func() error {
			_, err := try(s, api.SnapRollback, api.SnapRequest{Image: "n", Snapshot: "s"})
			return err
		},
	}
	for _, event := range []func(){func() {}, s.restart, s.kill} {
		event()
		s.back("b")
		for _, destroy := range destructions {
			s.wantError("destruction", destroy(), "busy", "open: shut down the guest", "client evict "+directory+" "+s.user("a").ID())
		}
	}
	s.want("m n:a n@s")
	ask(s, api.ClientEvict, api.ClientRequest{Client: s.user("a").ID()})
	for _, destroy := range destructions {
		must(t, destroy())
	}
	s.wantRecovered("a!")
	s.want("n n@s")
}

func TestEvictedClientHasWhatItSendsKept(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a")
	link := s.user("a").link
	link.set(requestsLost)
	written := s.begin("a write n 0 x")
	s.await("the write is lost", func() bool { return link.lostBytes() > cellBytes })
	s.sever("a")
	ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
	s.play("b write n 0 b")
	s.back("a")
	s.wantError("the write", <-written, "version_mismatch")
	s.want("n.conflict:x n:b")
}

func TestConnectedClientIsNotCleared(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a open n")
	_, err := try(s, api.ClientClear, api.ClientRequest{Client: "a"})
	s.wantError("clear", err, "busy", "evict")
	ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
	s.wantRecovered("a!")
	s.wantRefused("a write n 0 a", "version_mismatch", "operator")
	s.wantRecovered("a") // it is told once
	s.play("a create m")
	ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
	s.wantRecovered("a!") // and of the next, which has the same reason
}

func TestEvictionIsToldThoughTheLineHasLeftMeanwhile(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a")
	a := s.user("a")
	a.kill()
	ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
	s.back("a")
	var err error
	a.Client, err = client.Open(a.config)
	must(t, err)
	s.await("it gives its front log up", func() bool {
		logs, err := os.ReadDir(filepath.Join(a.config.Data, "lines"))
		return err == nil && len(logs) == 0
	})
	a.dir, err = a.Directory(s.ctx, directory)
	must(t, err)
	s.wantRecovered("a!")
	s.wantRecovered("a")
}

func TestEvictionHoldsAgainstAReconnection(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n")
	for range 5 {
		s.play("a write n 0 a; a flush n")
		s.sever("a")
		s.back("a")
		ask(s, api.ClientEvict, api.ClientRequest{Client: "a"})
		s.wantRecovered("a!")
		s.wantRefused("a close n", "version_mismatch")
	}
	s.want("n:a")
}

func TestImportDoesNotWriteBesideAClient(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a write n 0 a")
	write := events.AppendEntry(nil, events.Entry{Event: events.Written{Image: 1, Data: []byte("x")}})
	request := api.JournalImportRequest{Entries: []api.ImportEntry{{Image: "n", Entry: write}}}
	if reply := ask(s, api.JournalImport, request); reply.Refused == nil {
		t.Errorf("an import beside a writer: %+v", reply)
	}
	s.want("n:a")
	s.play("a close n")
	ask(s, api.JournalImport, request)
	s.want("n:x")
}

// cache has a answer writes to n under its lease, which the owner gets only when it asks for them.
func (s *site) cache() (delivered func() bool) {
	s.t.Helper()
	s.play("a open n")
	entries := s.entries()
	s.user("a").link.set(requestsHeld)
	const rounds = 4 // more entries than anything else here makes
	for range rounds {
		s.play("a write n 0 a; a write n 1 b; a write n 2 c")
	}
	return func() bool { return s.entries() >= entries+3*rounds }
}

func withLease(t *testing.T, script string) *site {
	t.Helper()
	s := newSite(t, endless)
	s.join("a", client.Config{Writeback: true})
	s.play(script)
	return s
}

func TestLeaseIsCalledIn(t *testing.T) {
	t.Parallel()
	const clone = "a create base; a snapshot base s"
	for name, c := range map[string]struct {
		script string
		event  func(*site)
		want   string
	}{
		"snapshot":            {"a create n", func(s *site) { ask(s, api.SnapCreate, api.SnapRequest{Image: "n", Snapshot: "s"}) }, "n:abc n@s:abc"},
		"another's snapshot":  {"b create n", func(s *site) { must(s.t, s.user("b").dir.SnapshotAll(s.ctx, "s")) }, "n:abc n@s:abc"},
		"mark":                {"a create n", func(s *site) { ask(s, api.MarkSet, api.MarkRequest{Name: "m"}) }, "n:abc"},
		"clone of the moment": {"a create n", func(s *site) { ask(s, api.PastFind, api.PointInTime{}) }, "n:abc"},
		"reader":              {"b create n", func(s *site) { s.play("b read n 2 c") }, "n:abc"},
		"second writer":       {"b share n", func(s *site) { s.play("b write n 0 x; a read n 0 x; a write n 1 y; b read n 1 y") }, "n:xyc"},
		"demotion": {"a create n", func(s *site) {
			must(s.t, s.demote())
			s.user("a").kill()
			s.acquire(events.TagPromoted)
		}, "n:abc"},
		"ready": {clone, func(s *site) {
			job := ask(s, api.ImageCommit, api.CommitRequest{Image: "n", Active: true})
			s.await("the job is ready", func() bool { return ask(s, api.JobInfo, api.JobRequest{ID: job.ID}).Ready })
		}, "base:abc base@s n:abc"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withLease(t, c.script)
			ask(s, api.PastSet, api.PastSetRequest{Keep: new(endless)})
			if c.script == clone {
				ask(s, api.SnapProtect, api.SnapRequest{Image: "base", Snapshot: "s"})
				ask(s, api.ImageClone, api.ImageCloneRequest{Image: "base", Snapshot: "s", NewName: "n"})
			}
			delivered := s.cache()
			if c.event(s); !delivered() {
				t.Error("the journal lacks writes that were answered")
			}
			s.want(c.want)
		})
	}
}

func TestImageThatBecomesReadOnlyIsNotCached(t *testing.T) {
	t.Parallel()
	s := withLease(t, "a create n; a write n 0 a")
	ask(s, api.ImageFeature, api.ImageFeatureRequest{Image: "n", Feature: events.FeatureReadOnly, Enabled: true})
	s.play("a read n 0 a") // its reply comes after the messages about its leases
	s.wantRefused("a write n 0 x", "read_only")
	s.want("n:a")
}

func TestCachedWritesAreReplayedInTheirPlace(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.OnDisk(t)
	for name, c := range map[string]struct{ lost, want string }{
		"alone":                     {"a write n 0 a; a write n 0 b; a discard n 0; a write n 1 c", "m n:.c"},
		"before its own snapshot":   {"a write n 0 a; a snapshot n s; a write n 0 b", "m n:b n@s:a"},
		"before another's snapshot": {"a write n 0 a; b snapshot n s; a write n 0 b", "m n:b n@s:a"},
		"before its next lease":     {"a write n 0 a; a close n; a write n 1 b", "m n:ab"},
		"before the next writer":    {"a write n 0 a; a close n; b write n 1 b", "m n:ab"},
		"before the removal":        {"a write n 0 a; a close n; a remove n", "m"},
		"before another's read":     {"a write n 0 a; b read n 0 a", "m n:a"},
		"before a second writer":    {"a write m 0 a; b write m 1 b; a write m 0 c", "m:cb n"},
		"before others' operations": {"a write n 0 a; a create l; b rename l k", "k m n:a"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withLease(t, "b create n; b share m")
			point := s.point()
			s.play(c.lost)
			s.losePower(point)
			s.wantRecovered("a b")
			s.want(c.want)
		})
	}
}
