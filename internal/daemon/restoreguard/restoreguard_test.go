package restoreguard

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

// log is a site's POOLS.
type log []events.Fact

func (l log) messages(t *testing.T) []bus.Message {
	var all []bus.Message
	for i, fact := range l {
		data, err := events.Marshal(fact)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, bus.Message{Sequence: uint64(i + 1), Data: data})
	}
	return all
}

// start reads a log as a process does that starts, and returns what has changed.
func start(t *testing.T, file string, l log, own string) (*Guard, []string) {
	t.Helper()
	g, err := New(Config{
		Log: slog.New(slog.DiscardHandler), File: file, Fallback: file + ".inside",
		Site: "uuid", Name: "east", Own: map[string]string{"operator": own},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range l.messages(t) {
		g.apply(m)
	}
	g.onCaughtUp()
	if !g.restored {
		return g, nil
	}
	changes := []string{"restored"}
	for _, c := range g.changes() {
		changes = append(changes, c.Kind+" "+c.Name+" "+c.Change)
	}
	return g, changes
}

func TestARestoredBackupIsNoticed(t *testing.T) {
	file := filepath.Join(t.TempDir(), "data.guests")
	peer := func(id, key string) events.Fact {
		return &events.PeerAdded{Pool: "vms", Peer: id, Site: "site-" + id, Key: key, Direction: events.ReceiveAndSend}
	}
	backup := log{&events.PoolCreated{Pool: "vms"}, peer("w", "K1"), peer("n", "K1")}
	full := append(slices.Clone(backup), &events.PeerRemoved{Pool: "vms", Peer: "w"}, peer("n", "K2"), peer("s", "K1"))
	expect := func(when string, l log, own string, want ...string) *Guard {
		t.Helper()
		g, got := start(t, file, l, own)
		if !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", when, got, want)
		}
		return g
	}
	expect("a new site", backup, "O1")
	expect("later", full, "O1")
	differ := []string{"restored", "peer site-n rekeyed", "peer site-s missing", "peer site-w added"}
	expect("the backup", backup, "O1", differ...)
	grown := append(slices.Clone(backup), peer("x", "K1"), peer("y", "K1"), peer("z", "K1"), peer("z", "K1"))
	g := expect("the backup, gone on with", grown, "O1", append(differ, "peer site-x added", "peer site-y added", "peer site-z added")...)
	g.write() // accepted
	expect("after it was accepted", grown, "O1")
	expect("a key was replaced", grown, "O2")
	expect("the old key is added", grown, "O1", "restored", "user operator rekeyed")
	expect("a backup with the old key", backup, "O1", "restored", "peer site-x missing", "peer site-y missing", "peer site-z missing", "user operator rekeyed")
	expect("that key was deleted", backup, "O3", "restored", "peer site-x missing", "peer site-y missing", "peer site-z missing")
	if err := os.WriteFile(file, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := New(Config{File: file}); err == nil {
		t.Error("a damaged book is read")
	}
}

func TestRemedies(t *testing.T) {
	for _, c := range Compare([]api.Principal{{Kind: api.KindOwnUser, Name: SiteKey, Key: "K2"}}, []api.Principal{{Kind: api.KindOwnUser, Name: SiteKey, Key: "K1"}}) {
		if !strings.Contains(c.Do, "import a new token") {
			t.Errorf("the site's key: %q", c.Do)
		}
	}
	for _, c := range Compare(nil, []api.Principal{{Kind: api.KindPeer, Pool: "vms", Name: "west", ID: "1234"}}) {
		if want := "tidemark mirror peer remove vms 1234"; c.Do != want {
			t.Errorf("a peer that is back: %q, want %q", c.Do, want)
		}
	}
}
