package policy_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/services/policy"
)

// door opens another address of a site's NATS.
func (w *world) door() (url string, shut func()) {
	w.t.Helper()
	l, err := faultlink.Listen(strings.TrimPrefix(w.server.URL(), "nats://"), faultlink.Speed{})
	if err != nil {
		w.t.Fatal(err)
	}
	shut = sync.OnceFunc(l.Close)
	w.t.Cleanup(shut)
	return l.URL(), shut
}

// nowhere returns an address that accepts no connections.
func nowhere(t *testing.T) string {
	t.Helper()
	return "nats://" + listener(t, func(c net.Conn) { _ = c.Close() })
}

// peerSite is a site with the pool vms, whose policy can be stopped.
type peerSite struct {
	*world
	stop func()
}

func stand(t *testing.T, name string) *peerSite {
	t.Helper()
	w := &peerSite{world: newWorld(t, name)}
	w.start()
	call(w.world, api.PoolCreate, api.Pool{Pool: "vms"})
	return w
}

func (s *peerSite) start() { _, s.stop = s.startPolicy() }

// restart starts the policy again, reached elsewhere.
func (s *peerSite) restart(url string) {
	s.stop()
	s.node.URL = url
	s.start()
}

// contact returns what a site says of its only peer; nothing if it has none.
func (w *world) contact() (c api.Contact) {
	w.t.Helper()
	if all := call(w, api.PeerContacts, api.Nothing{}).Peers; len(all) == 1 {
		c = all[0]
	}
	return c
}

func (w *world) awaitContact(what string, ok func(api.Contact) bool) {
	w.t.Helper()
	w.eventually(w.node.Site.Name+": "+what, func() bool { return ok(w.contact()) })
}

func reached(c api.Contact) bool {
	return c.State == api.Reachable && c.Error == "" && c.BackError == ""
}

// A site that has moved is reached where it is now, also after both have moved, one after the other.
func TestPeerMoves(t *testing.T) {
	t.Parallel()
	east, west := stand(t, "east"), stand(t, "west")
	first, shutFirst := east.door()
	second, shutSecond := east.door()
	east.restart(first)
	west.follows(east.world, events.ReceiveAndSend)
	west.awaitContact("east is reached", reached)
	since := west.peers()[0].Since

	east.restart(second) // the first one still works
	west.eventually("east is known at its second address", func() bool { return west.peers()[0].URL == second })
	shutFirst()
	shutSecond()
	east.restart(east.server.URL())
	west.eventually("east is known at its third address", func() bool { return west.peers()[0].URL == east.server.URL() })
	if p := west.peers()[0]; p.Since != since || p.Direction != events.ReceiveAndSend {
		t.Errorf("moving has changed more: %+v", p)
	}
	door, _ := west.door()
	west.restart(door)
	east.eventually("west is known at its new address", func() bool { return east.peers()[0].URL == door })
}

// A node's hello from the time when it knew only some of its cluster's nodes can arrive after the whole list.
func TestLateHelloDropsNoNode(t *testing.T) {
	t.Parallel()
	east, west := stand(t, "east"), stand(t, "west")
	first, _ := east.door()
	second, _ := east.door()
	both := first + "," + second
	east.restart(both)
	west.follows(east.world, events.ReceiveAndSend)
	west.awaitContact("east is reached", reached)
	hello, err := peers.Dialer{}.Sign(api.SharedHello.At("vms").Subject(), "vms", api.Hello{
		From: east.node.Site.UUID, To: west.node.Site.UUID,
		Node: "late", URL: first,
	})
	if err != nil {
		t.Fatal(err)
	}
	if reply := call(west.world, api.SharedHello.At("vms"), hello); reply.BackURL != both {
		t.Errorf("west reaches east at %s", reply.BackURL)
	}

	east.restart(first)
	west.eventually("the node that has left is dropped", func() bool { return west.peers()[0].URL == first })
}

// A site that was just starting when it was tried stays where it is reached: that may be the only way that an
// operator wants to be used.
func TestPeerThatStartsDoesNotMove(t *testing.T) {
	t.Parallel()
	east, west := newWorld(t, "east"), newWorld(t, "west")
	east.startPolicy()
	p, _ := west.startPolicy()
	var starting atomic.Bool
	way := listener(t, func(c net.Conn) {
		defer func() { _ = c.Close() }()
		if starting.Swap(false) {
			return
		}
		to, err := net.Dial("tcp", strings.TrimPrefix(east.server.URL(), "nats://"))
		if err != nil {
			return
		}
		defer func() { _ = to.Close() }()
		go func() { _, _ = io.Copy(to, c); _ = to.Close() }()
		_, _ = io.Copy(c, to)
	})
	for _, w := range []*world{east, west} {
		call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	}
	east.publish(events.StreamPools, &events.PeerAdded{Pool: "vms", Peer: west.node.Site.UUID, Site: "west", Direction: events.SendOnly, At: 1})
	west.publish(events.StreamPools, &events.PeerAdded{
		Pool: "vms", Peer: east.node.Site.UUID, Site: "east", URL: "nats://" + way, Direction: events.ReceiveOnly, At: 1,
	})
	west.awaitContact("east is reached", reached)
	starting.Store(true)
	if moved, err := p.HasMoved(t.Context(), east.node.Site.UUID, east.server.URL()); moved || err != nil {
		t.Errorf("it has moved: %v, %v", moved, err)
	}
}

// An address that does not answer does not take the place of one that does, and both sites say so.
func TestWrongAddressIsNotTaken(t *testing.T) {
	t.Parallel()
	east, west := stand(t, "east"), stand(t, "west")
	west.follows(east.world, events.ReceiveAndSend)
	west.awaitContact("east is reached", reached)
	wrong := nowhere(t)
	east.restart(wrong)
	east.awaitContact("west does not reach it", func(c api.Contact) bool { return c.BackURL == wrong && c.BackError != "" })
	west.awaitContact("it is reached where it was", func(c api.Contact) bool {
		return c.State == api.Reachable && c.URL == east.server.URL() && strings.Contains(c.Error.String(), wrong)
	})
	elsewhere := newWorld(t, "elsewhere") // another site answers there
	elsewhere.startPolicy()
	east.restart(elsewhere.server.URL())
	east.awaitContact("west finds another site there", func(c api.Contact) bool { return strings.Contains(c.BackError, "another site") })
	if url := west.peers()[0].URL; url != east.server.URL() {
		t.Errorf("east is known at %s", url)
	}
}

// Both sites know that one cannot reach the other back, before a fail-over needs it. That it is silent there does
// not make the one that asks believe that it is not answered itself.
func TestPeerThatIsNotReachedBack(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *policy.Timeouts) { to.Dial = 2 * time.Second })
	for name, with := range map[string]func(net.Conn){
		"closed": func(c net.Conn) { _ = c.Close() },
		"silent": func(c net.Conn) { _, _ = io.Copy(io.Discard, c) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := stand(t, "east"), stand(t, "west")
			wrong := "nats://" + listener(t, with)
			west.restart(wrong)
			west.follows(east.world, events.ReceiveAndSend)
			east.awaitContact("west is not reached", func(c api.Contact) bool {
				return c.State == api.Unreachable && c.URL == wrong && c.Failures == 1 && c.Error != ""
			})
			west.awaitContact("it knows that", func(c api.Contact) bool { return c.BackURL == wrong && c.BackError != "" })
			if c := west.contact(); c.State != api.Reachable || c.Failures != 0 {
				t.Errorf("east at west: %+v", c)
			}
			west.restart(west.server.URL())
			east.awaitContact("west is reached", func(c api.Contact) bool { return reached(c) && c.Recoveries == 1 })
			west.awaitContact("it knows that, too", reached)
		})
	}
}

func TestPeerThatOnlyReceives(t *testing.T) {
	t.Parallel()
	east, west := stand(t, "east"), stand(t, "west")
	west.restart(nowhere(t))
	west.follows(east.world, events.ReceiveOnly)
	west.awaitContact("east is reached", reached)
	if c := east.contact(); c.State != api.ReceivesOnly || c.Error != "" || c.URL != "" {
		t.Errorf("west at east: %+v", c)
	}
	west.restart(nowhere(t))
	east.awaitContact("west's hello is dated", func(c api.Contact) bool { return c.LastHello != 0 })
}

// ended returns the peers that have ended their peering with the site.
func (w *world) ended() []api.EndedPeer {
	w.t.Helper()
	return call(w, api.PeerContacts, api.Nothing{}).Ended
}

// A removed peer is notified, whichever site removes the other, and whichever is down meanwhile.
func TestRemovalIsTold(t *testing.T) {
	t.Parallel()
	for _, way := range []events.Direction{events.ReceiveAndSend, events.ReceiveOnly} {
		for _, from := range []string{"east", "west"} {
			t.Run(string(way)+" removed at "+from, func(t *testing.T) {
				t.Parallel()
				east, west := stand(t, "east"), stand(t, "west")
				west.follows(east.world, way)
				here, there := east, west
				if from == "west" {
					here, there = west, east
				}
				there.stop()
				call(here.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: there.node.Site.Name})
				here.stop()
				there.start()
				here.start()
				there.eventually("the other site has no such peer either", func() bool { return len(there.peers()) == 0 })
				if e := there.ended(); len(e) != 1 || e[0].Site != from || e[0].Pool != "vms" || e[0].At == 0 {
					t.Errorf("who ended it: %+v", e)
				}
				here.eventually("it knows that this is known", func() bool { return here.count(events.StreamPools, "peer_removal_told") == 1 })
				// Removing the peer at both sites gives no error.
				call(there.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: from})
				there.refused(fault.NotFound, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: from}, from)
				if e := append(there.ended(), here.ended()...); len(e) != 0 {
					t.Errorf("still told: %+v", e)
				}
			})
		}
	}
}

// Two sites that remove each other, each while the other is down, have no leave request left, and can pair again.
func TestMutualRemoval(t *testing.T) {
	t.Parallel()
	for _, way := range []events.Direction{events.ReceiveAndSend, events.ReceiveOnly} {
		t.Run(string(way), func(t *testing.T) {
			t.Parallel()
			east, west := stand(t, "east"), stand(t, "west")
			west.follows(east.world, way)
			west.stop()
			call(east.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "west"})
			east.stop()
			west.start()
			call(west.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "east"})
			east.start()
			for _, s := range []*peerSite{east, west} {
				s.eventually("it knows that this is known", func() bool { return s.count(events.StreamPools, "peer_removal_told") == 1 })
				if e := s.ended(); len(e) != 0 {
					t.Errorf("%s tells who ended it: %+v", s.node.Site.Name, e)
				}
			}
			west.follows(east.world, way)
			west.awaitContact("east is reached", reached)
			if len(east.peers()) != 1 {
				t.Error("they do not begin anew")
			}
		})
	}
}

// The end of a whole pool is the end of the mirroring with its peers, and they hear of it, though it comes again.
func TestRemovalOfAPoolIsTold(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, way := range []events.Direction{events.ReceiveAndSend, events.ReceiveOnly} {
		for _, again := range []bool{false, true} {
			t.Run(fmt.Sprint(way, " again ", again), func(t *testing.T) {
				t.Parallel()
				east, west := stand(t, "east"), stand(t, "west")
				west.follows(east.world, way)
				west.stop()
				call(east.world, api.PoolRemove, api.Pool{Pool: "vms"})
				if again {
					call(east.world, api.PoolCreate, api.Pool{Pool: "vms"})
				}
				east.stop()
				west.start()
				east.start()
				west.eventually("it has no such peer either", func() bool { return len(west.peers()) == 0 })
				if e := west.ended(); len(e) != 1 || e[0].Site != "east" {
					t.Errorf("who ended it: %+v", e)
				}
				east.eventually("it knows that this is known", func() bool { return east.count(events.StreamPools, "peer_removal_told") == 1 })
			})
		}
	}
}

// An old leave request does not end a peering that a new token began.
func TestOldLeaveRequest(t *testing.T) {
	t.Parallel()
	east, west := stand(t, "east"), stand(t, "west")
	west.follows(east.world, events.ReceiveAndSend)
	token := ""
	for _, f := range west.facts(events.StreamPools) {
		if f, ok := f.(*events.PeerAdded); ok {
			token = f.Token
		}
	}
	leave := func() {
		t.Helper()
		body := `{"from":"` + east.node.Site.UUID + `","to":"` + west.node.Site.UUID + `","pool":"vms","token":"` + token + `","later":1}`
		call(west.world, api.SharedLeave.At("vms"), api.Signed{Pool: "vms", Body: []byte(body)})
	}
	call(west.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "east"})
	west.follows(east.world, events.ReceiveAndSend)
	leave()
	if len(west.peers()) != 1 || token == "" {
		t.Fatalf("the farewell for token %q has ended it", token)
	}
	call(east.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "west"})
	west.eventually("a new one does", func() bool { return len(west.peers()) == 0 })
}

// A leave request without a token ends only the peering that it was verified for: the site may have rejoined
// during the check.
func TestLeaveRequestWithoutAToken(t *testing.T) {
	t.Parallel()
	east := newWorld(t, "east")
	p, _ := east.startPolicy()
	call(east, api.PoolCreate, api.Pool{Pool: "vms"})
	east.publish(events.StreamPools, &events.PeerAdded{Pool: "vms", Peer: "w", Site: "west", Token: "new", Direction: events.SendOnly, At: 2})
	for i, ends := range []bool{false, true} {
		since := events.Instant(i + 1)
		if was, err := p.EndedBy(t.Context(), "w", api.Ending{Pool: "vms"}, since); err != nil || (was.Peer != "") != ends {
			t.Errorf("of a relation since %d: %+v, %v", since, was, err)
		}
		if !ends && len(east.peers()) != 1 {
			t.Error("what began later was ended")
		}
	}
}

// A peer whose NATS server answers is reached, although nothing there answers hellos.
func TestPeerThatAnswersNoHello(t *testing.T) {
	t.Parallel()
	east, old := stand(t, "east"), newWorld(t, "old")
	old.answer(func(context.Context, events.DirectoryName) (api.Directory, error) { return api.Directory{}, nil })
	east.publish(events.StreamPools, &events.PeerAdded{
		Pool: "vms", Peer: old.node.Site.UUID, Site: "old", URL: old.server.URL(), Direction: events.ReceiveAndSend, At: 1,
	})
	east.awaitContact("it is reached", reached)
	call(east.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "old"})
	if len(east.peers()) != 0 {
		t.Error("it cannot be removed")
	}
}

// copied is a site that runs from a copy of another one's data folder.
func (s *peerSite) copied() *peerSite {
	s.t.Helper()
	c := &peerSite{world: newWorld(s.t, s.node.Site.Name)}
	c.node.Site = s.node.Site
	for _, f := range s.facts(events.StreamPools) {
		c.publish(events.StreamPools, f)
	}
	c.start()
	return c
}

// A copy of a site that runs beside it neither takes its place at a peer, nor ends what the site has with that.
// When the site is gone, it may do both.
func TestCopyOfAPeer(t *testing.T) {
	t.Parallel()
	east, west := stand(t, "east"), stand(t, "west")
	west.follows(east.world, events.ReceiveAndSend)
	east.awaitContact("west is reached", reached)
	copied := west.copied()
	copied.awaitContact("east does not take it for west", func(c api.Contact) bool { return c.BackError != "" })
	if url := east.peers()[0].URL; url != west.server.URL() {
		t.Errorf("west is reached at %s, not at %s", url, west.server.URL())
	}
	leave := api.Leave{
		From: west.node.Site.UUID, To: east.node.Site.UUID,
		Pool: "vms",
	}
	east.refused(fault.Denied, api.SharedLeave.At("vms"), unsigned(t, leave), "copy")
	if len(east.peers()) != 1 {
		t.Error("the copy has ended the mirroring")
	}
	west.stop()
	copied.stop()
	copied.start()
	east.eventually("the copy is reached", func() bool { return east.peers()[0].URL == copied.server.URL() })
	call(copied.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "east"})
	east.eventually("it has ended the mirroring", func() bool { return len(east.peers()) == 0 })
}

func unsigned(t *testing.T, body any) api.Signed {
	t.Helper()
	signed, err := peers.Dialer{}.Sign("", "vms", body)
	if err != nil {
		t.Fatal(err)
	}
	return signed
}
