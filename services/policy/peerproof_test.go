package policy_test

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
)

// Where a site admits only known users, one peer can neither move nor remove another.
func TestPeerSpeaksForItselfAlone(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east := stand(t, "east")
	east.stop()
	east.node.Auth = true
	east.start()
	sites := map[string]peers.Dialer{}
	known, moved := nowhere(t), newWorld(t, "moved")
	moved.startPolicy()
	for _, name := range []string{"west", "north"} {
		key, err := keys.New()
		if err != nil {
			t.Fatal(err)
		}
		sites[name] = peers.Dialer{Key: key}
		east.publish(events.StreamPools, &events.PeerAdded{
			Pool: "vms", Peer: name, Site: name, URL: known, Direction: events.ReceiveAndSend, Key: key.Public(), Token: "t", At: 1,
		})
	}
	sites["nobody"] = peers.Dialer{}
	correspondents := api.Correspondents{From: "west", To: east.node.Site.UUID}
	send := func(as string, subject api.Declaration, body any) error {
		t.Helper()
		signed, err := sites[as].Sign(subject.String(), "vms", body)
		if err != nil {
			t.Fatal(err)
		}
		_, err = try(east.world, api.Request[any, any](api.Retyped[any, any](subject)), signed)
		return err
	}
	hello := api.Hello{Correspondents: correspondents, Node: "n", URL: moved.server.URL()}
	leave := api.Leave{Correspondents: correspondents, Pool: "vms", Token: "t"}
	for _, as := range []string{"north", "nobody"} {
		if err := send(as, api.SharedHello.At("vms"), hello); fault.CodeOf(err) != fault.Denied {
			t.Errorf("%s greets as west: %v", as, err)
		}
		if err := send(as, api.SharedLeave.At("vms"), leave); fault.CodeOf(err) != fault.Denied {
			t.Errorf("%s leaves as west: %v", as, err)
		}
	}
	if err := send("west", api.SharedHello.At("vms"), hello); err != nil { // another site answers there
		t.Error(err)
	}
	for _, p := range east.peers() {
		if p.URL != known {
			t.Errorf("a peer was moved: %+v", p)
		}
	}
	if err := send("west", api.SharedLeave.At("vms"), leave); err != nil {
		t.Error(err)
	}
	if p := east.peers(); len(p) != 1 || p[0].Site != "north" {
		t.Errorf("west has left: %+v", p)
	}
}

// Invalid requests are refused, and have no effect.
func TestBadHellos(t *testing.T) {
	t.Parallel()
	east, west := stand(t, "east"), stand(t, "west")
	west.follows(east.world, events.ReceiveAndSend)
	self, peer := east.node.Site.UUID, west.node.Site.UUID
	for _, c := range []struct {
		pool, body string
		code       fault.Code
	}{
		{"vms", `[]`, fault.Usage},
		{"vms", `{"from":"` + peer + `","to":7}`, fault.Usage},
		{"vms", `{"from":"stranger","to":"` + self + `"}`, fault.Denied},
		{"db", `{"from":"` + peer + `","to":"` + self + `"}`, fault.Denied},
		{"vms", `{"from":"` + peer + `","to":"` + self + `","node":"x","url":"http://127.0.0.1:1/"}`, ""},
		{"vms", `{"from":"` + peer + `","to":"` + self + `","node":"x","url":"nats://a:b@127.0.0.1:1"}`, ""},
	} {
		if _, err := try(east.world, api.SharedHello.At(c.pool), api.Signed{Pool: c.pool, Body: []byte(c.body)}); fault.CodeOf(err) != c.code && (err != nil || c.code != "") {
			t.Errorf("%s: %v", c.body, err)
		}
	}
	east.refused(fault.Denied, api.SharedHello.At("vms"), api.Signed{Pool: "db", Body: []byte(`{}`)}, "another pool")
	east.refused(fault.Usage, api.SharedLeave.At("vms"), api.Signed{Pool: "vms", Body: []byte(`{"pool":"db","to":"` + self + `"}`)})
	if p := east.peers(); len(p) != 1 || p[0].URL != west.node.URL {
		t.Errorf("peers of east: %+v", p)
	}
}
