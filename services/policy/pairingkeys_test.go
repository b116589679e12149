package policy_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/daemon/restoreguard"
	"tidemark/internal/daemon/usersync"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/policy"
)

// keyedSite starts a site that has a key and the pool vms, and whose NATS admits only its peers and tokens.
func keyedSite(t *testing.T, name string) *peerSite {
	t.Helper()
	s := keyedSiteWithoutUsers(t, name)
	s.syncUsers()
	return s
}

func keyedSiteWithoutUsers(t *testing.T, name string) *peerSite {
	t.Helper()
	return siteWithKey(t, name, true)
}

// siteWithKey starts a site that has a key and the pool vms. auth says whether its NATS requires keys.
func siteWithKey(t *testing.T, name string, auth bool) *peerSite {
	t.Helper()
	s := &peerSite{world: startWorld(t, name, testLog(t, name), auth)}
	s.startWithNewKey()
	call(s.world, api.PoolCreate, api.Pool{Pool: "vms"})
	return s
}

func (s *peerSite) startWithNewKey() {
	s.t.Helper()
	var err error
	if s.dialer.Key, err = keys.New(); err != nil {
		s.t.Fatal(err)
	}
	s.start()
}

// syncUsers keeps the users of the site's NATS current, as a gate does.
func (s *peerSite) syncUsers() (stop func()) {
	b := s.connect()
	book := restoreguard.New(restoreguard.Config{
		Bus: b, Log: s.log, File: filepath.Join(s.t.TempDir(), "guests"), Site: s.node.Site.UUID, Name: s.node.Site.Name,
	})
	return s.run("users", func(ctx context.Context) error {
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return book.Run(ctx) })
		group.Go(func() error {
			return usersync.Run(ctx, usersync.Config{Bus: b, Log: s.log, Site: s.node.Site.Name, Guestbook: book}, s.server)
		})
		return group.Wait()
	})
}

func (s *peerSite) uuid() string { return s.node.Site.UUID }

// keyAt returns the site's pairing key for a peer.
func (s *peerSite) keyAt(peer *peerSite) *keys.Key {
	s.t.Helper()
	key, err := s.dialer.Key.Pairing(peer.uuid())
	if err != nil {
		s.t.Fatal(err)
	}
	return key
}

// admits reports whether a key can log in at the site.
func (s *peerSite) admits(key *keys.Key) bool {
	s.t.Helper()
	nc, err := nats.Connect(s.server.URL(), append(key.Options(), nats.NoReconnect())...)
	if err == nil {
		nc.Close()
	}
	return !errors.Is(err, nats.ErrAuthorization) // a change of users may close a connection that was admitted
}

// record publishes the record of a peer, as an earlier run has left it.
func (s *peerSite) record(pool string, peer *peerSite, way events.Direction, k events.PairingKeys) {
	s.t.Helper()
	f := &events.PeerAdded{
		Pool: pool, Peer: peer.uuid(), Site: peer.node.Site.Name, Direction: way, Key: peer.dialer.Public(), Token: "t", At: 1, PairingKeys: k,
	}
	if way != events.SendOnly {
		f.URL, f.Auth = peer.server.URL(), true
	}
	s.publish(events.StreamPools, f)
}

// keysOf returns the newest pairing keys in a pool.
func (s *peerSite) keysOf(pool string) (k events.PairingKeys) {
	for _, fact := range s.facts(events.StreamPools) {
		if f, ok := fact.(*events.PeerAdded); ok && f.Pool == pool {
			k = f.PairingKeys
		}
	}
	return k
}

// awaitLogin waits until a site dials a peer with the wanted one of its two keys, and the peer admits only that.
func (s *peerSite) awaitLogin(at *peerSite, pairingKey bool) {
	s.t.Helper()
	s.eventually(s.node.Site.Name+" has switched at "+at.node.Site.Name, func() bool {
		return s.keysOf("vms").DialsWithPairingKey == pairingKey && at.admits(s.keyAt(at)) == pairingKey && at.admits(s.dialer.Key) != pairingKey
	})
}

// webToken creates the pool web, and returns a token for it.
func (s *peerSite) webToken() string {
	s.t.Helper()
	call(s.world, api.PoolCreate, api.Pool{Pool: "web"})
	return call(s.world, api.PeerToken, api.PeerTokenRequest{Pool: "web"}).Token
}

func TestNewPairingNeverAdmitsTheSiteKey(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west, north := keyedSite(t, "east"), keyedSite(t, "west"), keyedSite(t, "north")
	west.follows(east.world, events.ReceiveAndSend)
	west.follows(north.world, events.ReceiveOnly)
	for _, s := range []*peerSite{east, west, north} {
		for _, fact := range s.facts(events.StreamPools) {
			if f, ok := fact.(*events.PeerAdded); ok && !f.PairingKeyOnly {
				t.Errorf("%s has admitted a site key: %+v", s.node.Site.Name, f)
			}
		}
	}
	west.awaitLogin(east, true)
	west.awaitLogin(north, true)
	east.awaitLogin(west, true)
	if east.admits(west.keyAt(north)) || north.admits(west.keyAt(east)) {
		t.Error("a login at one peer is valid at another")
	}

	call(west.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "east"})
	east.eventually("east has heard of the removal", func() bool { return len(east.peers()) == 0 })
	east.follows(west.world, events.ReceiveAndSend)
	west.awaitLogin(east, true)
	east.awaitLogin(west, true)
}

// A crash leaves the two sites at neighbouring steps of the switch, and a restore at any two.
func TestSwitchContinuesFromEveryStep(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, c := range map[string]struct{ admitted, dials, only bool }{
		"not begun":                         {},
		"east admits both keys":             {admitted: true},
		"west uses its pairing key":         {admitted: true, dials: true},
		"east is restored":                  {dials: true},
		"west is restored":                  {admitted: true, only: true},
		"only another pool has yet to move": {admitted: true, dials: true, only: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east, west := keyedSite(t, "east"), keyedSite(t, "west")
			for _, s := range []*peerSite{east, west} {
				call(s.world, api.PoolCreate, api.Pool{Pool: "web"})
			}
			west.stop()
			atEast := events.PairingKeys{PairingKeyOnly: c.only}
			if c.admitted {
				atEast.PairingKey = west.keyAt(east).Public()
			}
			east.record("vms", west, events.SendOnly, atEast)
			west.record("vms", east, events.ReceiveOnly, events.PairingKeys{DialsWithPairingKey: c.dials})
			if c.dials == c.only {
				east.record("web", west, events.SendOnly, events.PairingKeys{})
				west.record("web", east, events.ReceiveOnly, events.PairingKeys{})
			}
			west.start()
			west.awaitLogin(east, true)
			if c.dials == c.only && !west.keysOf("web").DialsWithPairingKey {
				t.Error("west dials with a refused key for the pool web")
			}
		})
	}
}

// The gate of an external server may be down.
func TestSwitchWaitsForTheServer(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *policy.Timeouts) { to.Hello = 200 * time.Millisecond })
	east, west := keyedSiteWithoutUsers(t, "east"), keyedSite(t, "west")
	stopGate := east.syncUsers()
	east.record("vms", west, events.SendOnly, events.PairingKeys{})
	east.eventually("the site key is admitted", func() bool { return east.admits(west.dialer.Key) })
	stopGate()
	west.record("vms", east, events.ReceiveOnly, events.PairingKeys{DialsWithPairingKey: true})
	east.eventually("the pairing key is known", func() bool { return east.keysOf("vms").PairingKey != "" })
	west.awaitLogin(east, false)
	west.awaitContact("east is reached", reached)
	if east.keysOf("vms").PairingKeyOnly {
		t.Error("east refuses the only key that its server admits")
	}
	east.syncUsers()
	west.awaitLogin(east, true)
}

func TestSiteKeyStaysRefused(t *testing.T) {
	t.Parallel()
	east, west := keyedSite(t, "east"), keyedSite(t, "west")
	switched := events.PairingKeys{PairingKey: west.keyAt(east).Public(), PairingKeyOnly: true}
	east.record("vms", west, events.SendOnly, switched)
	for _, key := range []string{"", switched.PairingKey} {
		signed := ok(west.dialer.Sign(api.SharedHello.At("vms").Subject(), "vms", api.Hello{From: west.uuid(), To: east.uuid(), PairingKey: key}))(t)
		reply := call(east.world, api.SharedHello.At("vms"), signed)
		if got := east.keysOf("vms"); got != switched || !reply.HasPairingKey || reply.Level != events.LevelNewest {
			t.Errorf("after a hello with the key %q: %+v, and the reply %+v", key, got, reply)
		}
	}
}

// North may log in at east as west, and has the hellos that west has sent it. It lacks west's signature for east.
func TestOnlyThePeerChangesItsKeys(t *testing.T) {
	t.Parallel()
	east, west, north := keyedSite(t, "east"), keyedSite(t, "west"), keyedSite(t, "north")
	for _, before := range []events.PairingKeys{{}, {PairingKey: west.keyAt(east).Public(), PairingKeyOnly: true}} {
		east.record("vms", west, events.SendOnly, before)
		for _, key := range []string{"", west.keyAt(north).Public()} {
			for signer, to := range map[*peerSite]*peerSite{north: east, west: north} {
				signed, err := signer.dialer.Sign(api.SharedHello.At("vms").Subject(), "vms", api.Hello{
					From: west.uuid(), To: to.uuid(), PairingKey: key, DialsWithPairingKey: true,
				})
				if err != nil {
					t.Fatal(err)
				}
				if _, err := try(east.world, api.SharedHello.At("vms"), signed); err != nil && fault.CodeOf(err) != fault.Denied {
					t.Fatal(err)
				}
				if got := east.keysOf("vms"); got != before {
					t.Fatalf("a hello from %s to %s has changed %+v to %+v", signer.node.Site.Name, to.node.Site.Name, before, got)
				}
			}
		}
	}
}

// West's pairing key depends on east's UUID, so the holder of a token must not give that UUID another address.
func TestJoinUnderAPeersUUIDNeedsItsSignature(t *testing.T) {
	t.Parallel()
	east, west, north := keyedSite(t, "east"), keyedSite(t, "west"), keyedSite(t, "north")
	east.follows(west.world, events.ReceiveAndSend)
	token := west.webToken()
	id, _ := content(t, token)["token"].(string)
	secret, _ := content(t, token)["secret"].(string)
	offer := func(by *peerSite, to string) *api.Signed {
		signed, err := by.dialer.Sign(api.PeerJoin.Subject(), "", api.KeyOffer{
			From: east.uuid(), To: to, URL: by.server.URL(),
			Token: id, PairingKey: by.keyAt(west).Public(),
		})
		if err != nil {
			t.Fatal(err)
		}
		return &signed
	}
	for _, c := range []struct {
		key   *peerSite
		offer *api.Signed
		why   string
	}{
		{east, nil, "nothing proves"},
		{north, nil, "nothing proves"},
		{north, offer(north, west.uuid()), "nothing proves"},
		{east, offer(east, west.uuid()), "nothing proves"}, // it names east's address
		{east, offer(north, west.uuid()), "invalid pairing key"},
		{east, offer(east, north.uuid()), "invalid pairing key"},
	} {
		west.refused(fault.Denied, api.PeerJoin, api.JoinRequest{
			Pool: "web", Token: id, Secret: secret, Site: "east", UUID: east.uuid(), URL: north.server.URL(), Auth: true,
			Direction: events.ReceiveAndSend, Key: c.key.dialer.Public(), Offer: c.offer,
		}, c.why)
	}

	call(east.world, api.PoolCreate, api.Pool{Pool: "web"})
	door, _ := west.door()
	east.refused(fault.Denied, api.PeerImport, api.PeerImportRequest{Pool: "web", Token: forge(t, token, map[string]any{"url": door})}, "nothing proves")
	if p := call(east.world, api.PeerImport, api.PeerImportRequest{Pool: "web", Token: token}); !p.PairingKeys {
		t.Errorf("the second pool has %+v", p)
	}
}

// A follower that has switched by hellos never learns its source's pairing key, but logs in there with its own.
func TestJoinUnderASourcesUUIDNeedsItsSignature(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := keyedSite(t, "east"), keyedSite(t, "west")
	east.record("vms", west, events.SendOnly, events.PairingKeys{})
	west.record("vms", east, events.ReceiveOnly, events.PairingKeys{})
	west.awaitLogin(east, true)
	door, _ := east.door()
	token := west.webToken()
	id, _ := content(t, token)["token"].(string)
	secret, _ := content(t, token)["secret"].(string)
	west.refused(fault.Denied, api.PeerJoin, api.JoinRequest{
		Pool: "web", Token: id, Secret: secret, Site: "east", UUID: east.uuid(), URL: door, Auth: true,
		Direction: events.ReceiveAndSend, Key: east.dialer.Public(),
	}, "nothing proves")
	call(west.world, api.PeerImport, api.PeerImportRequest{Pool: "web", Token: east.webToken()})
}

// joinAs returns the request with which the holder of a token for the pool web states a site's UUID and key.
func joinAs(t *testing.T, token string, site *peerSite) api.JoinRequest {
	t.Helper()
	id, _ := content(t, token)["token"].(string)
	secret, _ := content(t, token)["secret"].(string)
	return api.JoinRequest{
		Pool: "web", Token: id, Secret: secret, Site: site.node.Site.Name, UUID: site.uuid(), Direction: events.ReceiveOnly, Key: site.dialer.Public(),
	}
}

// Such a join would have the pool admit west's site key, whose logins any other peer of west can relay.
func TestJoinWithoutAnAddressNeedsThePeersSignature(t *testing.T) {
	t.Parallel()
	east, west := keyedSite(t, "east"), keyedSite(t, "west")
	token := east.webToken()
	for _, k := range []events.PairingKeys{{PairingKey: west.keyAt(east).Public(), PairingKeyOnly: true}, {}} {
		east.record("vms", west, events.SendOnly, k)
		east.refused(fault.Denied, api.PeerJoin, joinAs(t, token, west), "nothing proves")
	}
}

// West still admits east, so east must not log in at another address with its pairing key for west's UUID.
func TestJoinUnderTheUUIDOfAPeerThatWasNotTold(t *testing.T) {
	t.Parallel()
	east, west, north := keyedSite(t, "east"), keyedSite(t, "west"), keyedSite(t, "north")
	west.stop()
	east.record("vms", west, events.ReceiveAndSend, events.PairingKeys{DialsWithPairingKey: true})
	call(east.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "west"})
	join := joinAs(t, east.webToken(), west)
	join.Key, join.Direction, join.URL, join.Auth = north.dialer.Public(), events.ReceiveAndSend, north.server.URL(), true
	east.refused(fault.Denied, api.PeerJoin, join, "mirror peer remove vms "+west.uuid()+" --forget")

	call(east.world, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: west.uuid(), Forget: true})
	call(east.world, api.PeerJoin, join)
}

// North has paired with west under east's UUID, and so gets the logins that west would use at east.
func TestImportAdmitsNoKeyThatAnImpostorCanRelay(t *testing.T) {
	t.Parallel()
	east, west, north := keyedSite(t, "east"), keyedSite(t, "west"), keyedSite(t, "north")
	west.publish(events.StreamPools, &events.PeerAdded{
		Pool: "vms", Peer: east.uuid(), Site: "north", Direction: events.ReceiveOnly, Key: north.dialer.Public(), At: 1,
		URL: north.server.URL(), Auth: true, DialsWithPairingKey: true,
	})
	call(west.world, api.PoolCreate, api.Pool{Pool: "web"})
	west.refused(fault.Denied, api.PeerImport, api.PeerImportRequest{Pool: "web", Token: east.webToken()}, "nothing proves")
	if east.keysOf("web").PairingKey == west.keyAt(east).Public() {
		t.Error("east admits the key with which west logs in at north")
	}
}

// A peer may take its pass back, as when a node of release 0.6.0 returns. It cannot get its access to JetStream back.
func TestPeerStaysConfined(t *testing.T) {
	t.Parallel()
	east, west := keyedSite(t, "east"), keyedSite(t, "west")
	run := func(s *peerSite, incarnation string, level events.Level) {
		s.publish(events.StreamInstances, &events.InstanceAdded{
			Node: "other", Service: events.ServiceReplayer, Incarnation: incarnation, Level: level,
		})
	}
	await := func(what string, hasPass, confined bool) {
		t.Helper()
		east.eventually(what, func() bool {
			k := east.keysOf("vms")
			return k.PairingKeyOnly && (k.PassHash != "") == hasPass && k.Confined == confined
		})
	}
	run(west, "1", 0)
	west.eventually("west knows its node", func() bool { return len(call(west.world, api.SiteInfo, api.Nothing{}).Instances) == 1 })
	west.follows(east.world, events.ReceiveOnly)
	west.awaitContact("east is reached", reached)
	await("west is not confined yet", false, false)
	run(west, "2", events.LevelPasses)
	await("west is confined", true, true)
	run(west, "3", 0)
	await("west needs no pass", false, true)

	call(west.world, api.PoolCreate, api.Pool{Pool: "web"})
	call(west.world, api.PeerImport, api.PeerImportRequest{Pool: "web", Token: east.webToken(), Direction: events.ReceiveOnly})
	if !east.keysOf("web").Confined {
		t.Error("a further pool has opened JetStream to west")
	}
}

// Where NATS requires no keys, each process of a site may have made its own.
func TestOpenSitesPairAgainUnderAnotherKey(t *testing.T) {
	t.Parallel()
	east, west := siteWithKey(t, "east", false), siteWithKey(t, "west", false)
	west.follows(east.world, events.ReceiveAndSend)
	for _, s := range []*peerSite{east, west} {
		s.stop()
		s.startWithNewKey()
	}
	call(west.world, api.PoolCreate, api.Pool{Pool: "web"})
	call(west.world, api.PeerImport, api.PeerImportRequest{Pool: "web", Token: east.webToken()})
}

// No login tells a site which key an open peer would admit, so it goes by the replies.
func TestOpenSitesSwitchByReplies(t *testing.T) {
	t.Parallel()
	east, west := siteWithKey(t, "east", false), siteWithKey(t, "west", false)
	east.record("vms", west, events.SendOnly, events.PairingKeys{})
	west.publish(events.StreamPools, &events.PeerAdded{
		Pool: "vms", Peer: east.uuid(), Site: "east", Direction: events.ReceiveOnly, Key: east.dialer.Public(), URL: east.server.URL(), At: 1,
	})
	west.eventually("west has switched", func() bool { return west.keysOf("vms").DialsWithPairingKey && east.keysOf("vms").PairingKeyOnly })
}
