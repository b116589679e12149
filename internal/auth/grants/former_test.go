package grants_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
)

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
	if u := users[0]; !slices.Equal(u.Publish, []string{"tidemark.api.shared.vms.greet", "tidemark.api.shared.vms.leave"}) ||
		!slices.Equal(u.Subscribe, []string{grants.GreetingInbox(u.Key) + ".>"}) || !strings.HasPrefix(u.Name, "former") {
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
