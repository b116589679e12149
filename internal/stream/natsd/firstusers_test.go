package natsd_test

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// A client takes a refusal as final, so a server gives none before it knows its users.
func TestNoKeyIsRefusedBeforeTheUsersAreKnown(t *testing.T) {
	t.Parallel()
	s, err := natsd.Start(t.Context(), natsd.Config{
		Name: "east", Dir: t.TempDir(), Listen: "127.0.0.1:0", Sync: natsd.SyncNever, Log: slog.New(slog.DiscardHandler), Auth: true, UsersPending: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Stop)
	all := make([]*keys.Key, 3) // one of the site's own, an invited one, and an unknown one
	for i := range all {
		if all[i], err = keys.New(); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want ...string) {
		t.Helper()
		for i, key := range all {
			nc, err := nats.Connect(s.URL(), key.Options()...)
			got := map[string]bool{"admitted": err == nil, "refused": errors.Is(err, nats.ErrAuthorization), "closed": bus.Hangup(err)}
			if !got[want[i]] {
				t.Errorf("key %d is not %s: %v", i, want[i], err)
			}
			nc.Close()
		}
	}
	users := []grants.User{grants.Operator("east").User(all[0].Public()), grants.Gateway("east").User(all[1].Public())}
	expect("closed", "closed", "closed")
	if err := s.SetFirstUsers(users[:1]); err != nil {
		t.Fatal(err)
	}
	expect("admitted", "closed", "closed")
	if err := s.SetUsers(users); err != nil {
		t.Fatal(err)
	}
	expect("admitted", "admitted", "refused")
}
