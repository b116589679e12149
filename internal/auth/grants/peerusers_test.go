package grants_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
)

const noon = events.Instant(1_800_000_000_000_000_000)

// stage is a fold of facts in which every key is drawn once, by name.
type stage struct {
	t      *testing.T
	guests *grants.PeerUsers
	names  map[string]string // by public key
	keys   map[string]string // by name
}

func newStage(t *testing.T) *stage {
	return &stage{t, grants.NewPeerUsers("east"), map[string]string{}, map[string]string{}}
}

func (s *stage) key(name string) string {
	s.t.Helper()
	if s.keys[name] == "" {
		key, err := keys.New()
		if err != nil {
			s.t.Fatal(err)
		}
		s.keys[name], s.names[key.Public()] = key.Public(), name
	}
	return s.keys[name]
}

func (s *stage) say(facts ...events.Fact) {
	for _, f := range facts {
		s.guests.Evolve(f)
	}
}

// in returns the users admitted at a time, and when that set changes by expiry.
func (s *stage) in(now events.Instant) (names []string, next events.Instant) {
	users, next := s.guests.Users(now)
	for _, u := range users {
		names = append(names, s.names[u.Key])
	}
	slices.Sort(names)
	return names, next
}

func (s *stage) demand(when string, now events.Instant, want ...string) {
	s.t.Helper()
	if got, _ := s.in(now); !slices.Equal(got, want) {
		s.t.Errorf("%s: %q are let in, want %q", when, got, want)
	}
}

// may reports whether a guest may publish to a subject, as it stands in its grant.
func (s *stage) may(name, subject string) bool {
	users, _ := s.guests.Users(noon)
	for _, u := range users {
		if s.names[u.Key] == name {
			return slices.Contains(u.Publish, subject)
		}
	}
	return false
}

func TestTokensComeAndGo(t *testing.T) {
	s := newStage(t)
	hour := events.Instant(time.Hour)
	s.say(&events.PoolCreated{Pool: "vms"},
		&events.TokenCreated{Pool: "vms", Token: "a", Key: s.key("a"), Expires: noon + hour},
		&events.TokenCreated{Pool: "vms", Token: "b", Key: s.key("b"), Expires: noon + 2*hour},
		&events.TokenCreated{Pool: "vms", Token: "old", Expires: noon + hour},                     // of a site without --auth
		&events.TokenCreated{Pool: "vms", Token: "evil", Key: "} users: [", Expires: noon + hour}, // no key
		&events.TokenCreated{Pool: "none", Token: "c", Key: s.key("c"), Expires: noon + hour})
	s.demand("at first", noon, "a", "b")
	if _, next := s.in(noon); next != noon+hour {
		t.Errorf("the next change is at %s", next.Time())
	}
	s.demand("when one has expired", noon+hour, "b")
	s.say(&events.PeerAdded{Pool: "vms", Peer: "w", Token: "b", Key: s.key("west"), Direction: events.ReceiveAndSend, At: noon})
	s.demand("while the answer is under way", noon+1, "a", "b", "west")
	s.demand("when that was long ago", noon+events.Instant(time.Minute), "a", "west")
	// A repeated fact about its use does not extend the token.
	s.say(&events.PeerAdded{Pool: "vms", Peer: "x", Token: "b", Key: s.key("north"), Direction: events.ReceiveAndSend, At: noon + hour/2})
	s.demand("when another says that it used it", noon+hour/2, "a", "north", "west")
	s.say(&events.PeerRemoved{Pool: "vms", Peer: "w"})
	s.demand("when its peer was removed", noon+1, "a", "north")
	s.say(&events.PoolRemoved{Pool: "vms"})
	s.demand("when the pool was removed", noon)
}

func TestPeersReachWhatTheyShare(t *testing.T) {
	s := newStage(t)
	name := func(pool string) events.DirectoryName { return events.DirectoryName{Pool: pool, Path: "/prod"} }
	reads := func(pool string, id events.DirectoryID) string {
		return "$JS.API.CONSUMER.CREATE." + events.JournalStream(name(pool), id) + ".>"
	}
	for _, pool := range []string{"vms", "db"} {
		s.say(&events.PoolCreated{Pool: pool}, &events.MirrorEnabled{Pool: pool},
			&events.DirectoryCreated{Directory: events.DirectoryID(pool + "1"), Pool: pool, Path: "/prod"})
	}
	s.say(&events.PeerAdded{Pool: "vms", Peer: "w", Key: s.key("west"), Direction: events.ReceiveAndSend},
		&events.PeerAdded{Pool: "vms", Peer: "n", Key: s.key("north"), Direction: events.SendOnly},
		&events.PeerAdded{Pool: "vms", Peer: "s", Key: s.key("south"), Direction: events.ReceiveOnly}, // does not come here
		&events.PeerAdded{Pool: "vms", Peer: "o", Direction: events.ReceiveAndSend})                   // has no key
	s.demand("of one pool", noon, "north", "west")
	if !s.may("west", reads("vms", "vms1")) || s.may("west", reads("db", "db1")) {
		t.Error("a peer reads another pool, or not its own")
	}
	s.say(&events.PeerAdded{Pool: "db", Peer: "w", Key: s.key("west"), Direction: events.ReceiveAndSend})
	if !s.may("west", reads("vms", "vms1")) || !s.may("west", reads("db", "db1")) || s.may("north", reads("db", "db1")) {
		t.Error("a peer of two pools does not read both, or one of one pool reads both")
	}
	s.say(&events.DirectoryTracked{Directory: "vms2", Pool: "vms", Path: "/prod"}, &events.DirectoryForgotten{Directory: "vms1", Pool: "vms"})
	if s.may("west", reads("vms", "vms1")) || !s.may("west", reads("vms", "vms2")) {
		t.Error("directories that come and go are not followed")
	}
	s.say(&events.MirrorDisabled{Pool: "vms"})
	if s.may("west", reads("vms", "vms2")) || !s.may("west", "tidemark.api.holder.vms2.sync.check") {
		t.Error("while the pool is not mirrored a peer reads it, or is not told why it may not")
	}
	s.say(&events.PeerRemoved{Pool: "vms", Peer: "w"})
	if s.may("west", "tidemark.api.shared.vms.list") || !s.may("west", reads("db", "db1")) {
		t.Error("removed from one pool, a peer reaches it, or the other no more")
	}
	s.say(&events.PeerRemoved{Pool: "db", Peer: "w"})
	s.demand("when it is no peer", noon, "north")
}

// TestConfigurationHoldsNothingElse: what names hold does not become configuration.
func TestConfigurationHoldsNothingElse(t *testing.T) {
	key := newStage(t).key("x")
	text := grants.Configuration(grants.Grant{Name: "a\n}\nauthorization: {}", Publish: []string{`a.">`}}.User(key))
	for line := range strings.Lines(text) {
		if strings.HasPrefix(strings.TrimSpace(line), "authorization") {
			t.Errorf("a name is configuration:\n%s", text)
		}
	}
	if !strings.Contains(text, `"a.\">"`) {
		t.Errorf("a subject is not quoted:\n%s", text)
	}
}

// A former peer that cannot be told may ask whether it is one, and nothing else comes to it. One that ended it
// itself, or knows it, stays until the answer is out.
func TestFormerPeers(t *testing.T) {
	s := newStage(t)
	said := noon + events.Instant(time.Second)
	late := said + events.Instant(time.Minute)
	s.say(&events.PoolCreated{Pool: "vms"}, &events.MirrorEnabled{Pool: "vms"},
		&events.PeerAdded{Pool: "vms", Peer: "s", Key: s.key("sink"), Direction: events.SendOnly},
		&events.PeerAdded{Pool: "vms", Peer: "w", Key: s.key("west"), Direction: events.ReceiveAndSend},
		&events.PeerAdded{Pool: "vms", Peer: "n", Key: s.key("north"), Direction: events.ReceiveAndSend})
	if !s.may("sink", "tidemark.api.shared.vms.greet") || !s.may("west", "tidemark.api.shared.vms.leave") {
		t.Error("a peer may not greet, or not leave")
	}
	s.say(&events.PeerRemoved{Pool: "vms", Peer: "s", At: noon}, &events.PeerRemoved{Pool: "vms", Peer: "w", At: noon},
		&events.PeerRemoved{Pool: "vms", Peer: "n", At: noon, ByPeer: true})
	s.demand("just removed", said, "north", "sink")
	s.demand("later", late, "sink")
	users, _ := s.guests.Users(late)
	if u := users[0]; !slices.Equal(u.Publish, []string{"tidemark.api.shared.vms.greet", "tidemark.api.shared.vms.leave", "tidemark.api.site.identity"}) ||
		!slices.Equal(u.Subscribe, []string{grants.HelloInbox(u.Key) + ".>"}) || !strings.HasPrefix(u.Name, "former") {
		t.Errorf("a former peer may more than greet: %+v", u)
	}
	s.say(&events.PeerRemovalTold{Pool: "vms", Peer: "s", At: late})
	s.demand("told", late, "sink")
	s.demand("the answer is out", late+events.Instant(time.Minute))
	s.say(&events.PeerAdded{Pool: "vms", Peer: "s", Key: s.key("sink"), Direction: events.SendOnly})
	if !s.may("sink", "tidemark.api.shared.vms.list") {
		t.Error("a peer that joined anew is none")
	}
}

// The peers of a removed pool are former ones, also of the next pool of its name.
func TestPeersOfARemovedPool(t *testing.T) {
	s := newStage(t)
	s.say(&events.PoolCreated{Pool: "vms"}, &events.MirrorEnabled{Pool: "vms"},
		&events.PeerAdded{Pool: "vms", Peer: "s", Key: s.key("sink"), Direction: events.SendOnly},
		&events.PeerAdded{Pool: "vms", Peer: "w", Key: s.key("west"), Direction: events.ReceiveAndSend},
		&events.PoolRemoved{Pool: "vms", At: noon})
	s.demand("the pool is removed", noon, "sink")
	s.say(&events.PeerAdded{Pool: "vms", Peer: "w", Key: s.key("west"), Direction: events.ReceiveAndSend})
	s.demand("there is none to join", noon, "sink")
	s.say(&events.PoolCreated{Pool: "vms"}, &events.MirrorEnabled{Pool: "vms"})
	s.demand("there is another one", noon, "sink")
	if s.may("sink", "tidemark.api.shared.vms.list") {
		t.Error("a former peer may list the new pool")
	}
	s.say(&events.PeerRemovalTold{Pool: "vms", Peer: "s", At: noon})
	s.demand("it knows", noon+events.Instant(time.Minute))
}

// A peer's site key stops working when it has switched, also for a pool that it shared before.
func TestPairingKeyReplacesTheSiteKey(t *testing.T) {
	s := newStage(t)
	west := func(pool string, k events.PairingKeys) *events.PeerAdded {
		return &events.PeerAdded{Pool: pool, Peer: "w", Key: s.key("site"), Direction: events.SendOnly, PairingKeys: k}
	}
	admitted := events.PairingKeys{PairingKey: s.key("pairing")}
	switched := events.PairingKeys{PairingKey: s.key("pairing"), PairingKeyOnly: true}
	s.say(&events.PoolCreated{Pool: "vms"}, &events.PoolCreated{Pool: "old"},
		west("vms", events.PairingKeys{}), west("old", events.PairingKeys{}), &events.PeerRemoved{Pool: "old", Peer: "w", At: noon})
	s.demand("before the switch", noon, "site")
	s.say(west("vms", admitted))
	s.demand("during the switch", noon, "pairing", "site")
	s.say(west("vms", switched))
	s.demand("after the switch", noon, "pairing")
	if !s.may("pairing", "tidemark.api.shared.vms.list") || !s.may("pairing", "tidemark.api.shared.old.leave") {
		t.Error("the pairing key lacks a permission of the site key")
	}
	s.say(&events.PeerRemoved{Pool: "vms", Peer: "w", At: noon}, &events.PeerRemovalTold{Pool: "old", Peer: "w", At: noon})
	s.demand("after the removal", noon+events.Instant(time.Minute), "pairing")
}
