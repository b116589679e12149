package restoreguard

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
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
	g := New(Config{
		Log: slog.New(slog.DiscardHandler), File: file, Fallback: file + ".inside",
		Site: "uuid", Name: "east", Own: map[string]string{"operator": own},
	})
	for _, m := range l.messages(t) {
		g.apply(m)
	}
	g.onCaughtUp()
	if !g.book.Restored {
		return g, nil
	}
	changes := []string{"restored"}
	for _, c := range g.report().Changes {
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
	expect("the backup, gone on with", grown, "O1", differ...).accept()
	expect("after it was accepted", grown, "O1")
	expect("a key was replaced", grown, "O2")
	expect("the old key is added", grown, "O1", "restored", "user operator rekeyed")
	expect("a backup with the old key", backup, "O1", "restored", "peer site-x missing", "peer site-y missing", "peer site-z missing", "user operator rekeyed")
	expect("that key was deleted", backup, "O3", "restored", "peer site-x missing", "peer site-y missing", "peer site-z missing")
}

func added(name string) events.Fact {
	return &events.PeerAdded{Pool: "vms", Peer: name, Site: name, Key: "K" + name, Direction: events.ReceiveAndSend}
}

func removed(name string) events.Fact { return &events.PeerRemoved{Pool: "vms", Peer: name} }

// then lets a running guard read further facts.
func (g *Guard) then(t *testing.T, facts ...events.Fact) *Guard {
	for _, m := range log(facts).messages(t) {
		m.Sequence = g.read + 1
		g.apply(m)
		g.onCaughtUp()
	}
	return g
}

func demandKeptOut(t *testing.T, when string, g *Guard, want ...string) {
	t.Helper()
	users, _ := g.KeptOut()
	if got := lists.Map(users, func(p api.Principal) string { return p.Name }); !slices.Equal(got, want) {
		t.Errorf("%s: kept out: %q, want %q", when, got, want)
	}
}

// restoredGuard returns the guard of a site that has removed the peer a, and then went back to the returned log.
func restoredGuard(t *testing.T) (g *Guard, file string, backup log) {
	file = filepath.Join(t.TempDir(), "guests")
	backup = log{&events.PoolCreated{Pool: "vms"}, added("a"), added("b")}
	g, _ = start(t, file, backup, "O1")
	g.then(t, removed("a"))
	g, _ = start(t, file, backup, "O1")
	demandKeptOut(t, "after the restore", g, "a")
	return g, file, backup
}

func TestRemovalAfterARestoreOutlastsTheNext(t *testing.T) {
	g, file, backup := restoredGuard(t)
	demandKeptOut(t, "with a new peer", g.then(t, added("c"), removed("b")), "a")
	g, _ = start(t, file, backup, "O1")
	demandKeptOut(t, "after the second restore", g, "a", "b")
	g.accept()
	demandKeptOut(t, "after it was accepted", g)
}

func TestPeerThatIsPairedAgainIsAdmitted(t *testing.T) {
	g, _, _ := restoredGuard(t)
	demandKeptOut(t, "while the server may still have it", g.then(t, removed("a")), "a")
	demandKeptOut(t, "after a new pairing", g.then(t, added("a")))
}

func TestUsedTokenIsKeptOut(t *testing.T) {
	file := filepath.Join(t.TempDir(), "guests")
	expires := events.InstantOf(time.Now().Add(time.Hour))
	backup := log{&events.PoolCreated{Pool: "vms"}, &events.TokenCreated{Pool: "vms", Token: "t", Key: "KT", Expires: expires}}
	g, _ := start(t, file, backup, "O1")
	g.then(t, &events.PeerAdded{Pool: "vms", Peer: "a", Token: "t"})
	g, _ = start(t, file, backup, "O1")
	demandKeptOut(t, "after the restore", g, "t")
	g.accept()
	demandKeptOut(t, "after the acceptance", g, "t")
	if r := g.report(); r.Restored || len(r.Changes) > 0 {
		t.Errorf("%+v", r)
	}
}

func TestKeptOutPeerPairsWithAnotherToken(t *testing.T) {
	g, _, _ := restoredGuard(t)
	demandKeptOut(t, "after a hello", g.then(t, added("a")), "a")
	again := added("a").(*events.PeerAdded)
	again.Token = "t"
	token := &events.TokenCreated{Pool: "vms", Token: "t", Key: "KT", Expires: events.InstantOf(time.Now().Add(time.Hour))}
	demandKeptOut(t, "after a pairing", g.then(t, token, again))
}

func TestClosedGuestbookIsNotReplaced(t *testing.T) {
	_, file, _ := restoredGuard(t)
	if err := errors.Join(os.Chmod(file, 0), os.Chmod(filepath.Dir(file), 0o755), os.Chmod(filepath.Dir(filepath.Dir(file)), 0o755)); err != nil {
		t.Fatal(err)
	}
	runtime.LockOSThread()      // the thread ends with the test
	_ = syscall.Setfsuid(65534) // root would read the file
	defer func() { _ = syscall.Setfsuid(os.Geteuid()) }()
	if _, err := Replaced(file, file+".inside"); !errors.Is(err, os.ErrPermission) {
		t.Error(err)
	}
}

func TestGuestbooksTellEachOther(t *testing.T) {
	knowing, _, backup := restoredGuard(t)
	fresh, _ := start(t, filepath.Join(t.TempDir(), "guests"), backup, "O1")
	theirs := knowing.adopt(api.KeptOut{})
	fresh.adopt(theirs)
	demandKeptOut(t, "at a new node", fresh, "a")
	fresh.accept()
	fresh.adopt(theirs)
	demandKeptOut(t, "when a node returns that has missed the acceptance", fresh)
	fresh.adopt(api.KeptOut{Users: []api.Principal{{Kind: api.KindOwnUser, Name: "operator", Key: "O1"}}})
	fresh.accept()
	demandKeptOut(t, "with a key that another node knows as replaced", fresh, "operator")
}

// A node is away while the site is restored, and while the operator adds a peer.
func TestLateGuestbookLocksNoNewUserOut(t *testing.T) {
	present, _, backup := restoredGuard(t)
	present.then(t, added("new"))
	lateFile := filepath.Join(t.TempDir(), "guests")
	start(t, lateFile, append(slices.Clone(backup), removed("a")), "O1")
	current := append(slices.Clone(backup), added("new"))
	late, _ := start(t, lateFile, current, "O1")
	late.adopt(present.adopt(late.adopt(api.KeptOut{})))
	demandKeptOut(t, "at the node that was present", present, "a")
	demandKeptOut(t, "at the late node", late, "a")

	// Now the other node misses a removal, and the restore that undoes it.
	late.then(t, removed("new"))
	late, _ = start(t, lateFile, current, "O1")
	late.adopt(present.adopt(late.adopt(api.KeptOut{})))
	demandKeptOut(t, "after the second restore", late, "a", "new")
	demandKeptOut(t, "at the node that has missed it", present, "a", "new")
}

func TestDamagedGuestbookLocksNoUserOut(t *testing.T) {
	for name, damage := range map[string]func(string) string{
		"cut off":         func(text string) string { return text[:len(text)/2] },
		"zeroed":          func(text string) string { return strings.Repeat("\x00", len(text)) },
		"with a typo":     func(text string) string { return strings.Replace(text, `"Kb"`, `"Kc"`, 1) },
		"with a bad name": func(text string) string { return strings.Replace(text, `"checksum"`, `"checksun"`, 1) },
	} {
		_, file, backup := restoredGuard(t)
		text, err := os.ReadFile(file)
		if err := errors.Join(err, os.WriteFile(file, []byte(damage(string(text))), 0o600)); err != nil {
			t.Fatal(err)
		}
		older := log{backup[0], backup[2]}
		for range 2 { // the report outlasts a restart
			g, _ := start(t, file, older, "O1")
			demandKeptOut(t, name, g)
			if g.report().Damaged == "" {
				t.Errorf("%s: the damage is not reported", name)
			}
		}
	}
}

func TestGuestbookOfTheLastReleaseKeepsOut(t *testing.T) {
	file := filepath.Join(t.TempDir(), "guests")
	const text = `{"site": "uuid", "read": 4, "chain": "00", "guests": [{"kind": "peer", "pool": "vms", "name": "b", "id": "b", "key": "Kb"}]}`
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	g, _ := start(t, file, log{&events.PoolCreated{Pool: "vms"}, added("a"), added("b")}, "O1")
	demandKeptOut(t, "after the restore", g, "a")
}

func TestRemedies(t *testing.T) {
	for _, c := range Compare([]api.Principal{{Kind: api.KindOwnUser, Name: SiteKey, Key: "K2"}}, []api.Principal{{Kind: api.KindOwnUser, Name: SiteKey, Key: "K1"}}) {
		if !strings.Contains(c.Do.String(), "import a new token") {
			t.Errorf("the site's key: %q", c.Do)
		}
	}
	for _, c := range Compare(nil, []api.Principal{{Kind: api.KindPeer, Pool: "vms", Name: "west", ID: "1234"}}) {
		if want := "tidemark mirror peer remove vms 1234"; c.Do.String() != want {
			t.Errorf("a peer that is back: %q, want %q", c.Do, want)
		}
	}
}
