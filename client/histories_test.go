package client_test

import (
	"os"
	"path/filepath"
	"testing"

	"tidemark/events"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// signOff has a user close the directory and stop, so that it has no front log.
func (s *site) signOff(name string) {
	s.t.Helper()
	u := s.users[name]
	u.dir.Close()
	must(s.t, u.Close(s.ctx))
	u.Client = nil
}

func (s *site) forget(name string) error {
	return gateway.Forget(s.users[name].config.Data, events.DirectoryName{Pool: "vms", Path: "/prod"}, s.Log)
}

func TestReplacedPrimaryIsRefusedUntilItIsForgotten(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := newSite(t, brief)
	s.play("a create n; a write n 0 a; a close n")
	s.signOff("a")
	old := s.point()
	s.promoteByForce(old)
	s.back("a")
	s.revive("a")
	s.play("a write n 0 b; a close n")
	s.signOff("a")

	s.startFrom(old, "")
	s.back("a")
	s.revive("a")
	s.wantRefused("a view n", "split_brain", "gateway forget")
	s.signOff("a")
	must(t, s.forget("a"))
	s.wantError("forgetting twice", s.forget("a"), "not_found")
	s.revive("a")
	s.play("a read n 0 a")
}

func TestForgettingKeepsTheFrontLog(t *testing.T) {
	t.Parallel()
	sitetest.OnDisk(t)
	s := newSite(t, brief)
	s.play("a create n; a write n 0 a")
	s.wantError("forgetting what is open", s.forget("a"), "busy")
	s.users["a"].kill()
	must(t, s.forget("a"))
	if kept, err := os.ReadDir(filepath.Join(s.users["a"].config.Data, "refused")); len(kept) != 1 {
		t.Errorf("the kept logs: %v, %v", kept, err)
	}
}
