package usersync_test

import (
	"context"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/daemon/restoreguard"
	"tidemark/internal/daemon/usersync"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// door records the admitted users.
type door struct {
	mu   sync.Mutex
	told int
	keys []string
}

// SetUsers implements [usersync.Server].
func (d *door) SetUsers(users []grants.User) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.told++
	d.keys = nil
	for _, u := range users {
		d.keys = append(d.keys, u.Name+" "+u.Key)
	}
	return nil
}

func (d *door) has(want ...string) func() bool {
	return func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		slices.Sort(want)
		got := slices.Clone(d.keys)
		slices.Sort(got)
		return slices.Equal(got, want)
	}
}

// run keeps the users of d current until the test ends.
func run(t *testing.T, at *sitetest.Site, d *door, own []grants.User) {
	book := restoreguard.New(restoreguard.Config{Bus: at.Bus, Log: at.Log, File: filepath.Join(t.TempDir(), "guests"), Site: "uuid", Name: "east"})
	sitetest.Run(t, book.Run)
	cfg := usersync.Config{Bus: at.Bus, Log: at.Log, Site: "east", Own: own, Guestbook: book}
	sitetest.Run(t, func(ctx context.Context) error { return usersync.Run(ctx, cfg, d) })
}

func draw(t *testing.T) string {
	t.Helper()
	key, err := keys.New()
	if err != nil {
		t.Fatal(err)
	}
	return key.Public()
}

// TestKeep lets guests in as the log says, in a running site: what expires goes by itself, and
// a peer that shows the key of an operator becomes none.
func TestKeep(t *testing.T) {
	tier.Long(t)
	at := sitetest.Start(t, "east")
	say := func(f events.Fact) {
		t.Helper()
		stream := events.StreamPools
		if _, ok := f.(*events.DirectoryCreated); ok {
			stream = events.StreamDirectories
		}
		if _, err := at.Bus.Publish(t.Context(), stream, f); err != nil {
			t.Fatal(err)
		}
	}
	operator, peer, bearer := draw(t), draw(t), draw(t)
	say(&events.PoolCreated{Pool: "vms"})
	say(&events.PeerAdded{Pool: "vms", Peer: "w", Key: peer, Direction: events.ReceiveAndSend})
	d := &door{}
	own := []grants.User{grants.Operator("east").User(operator)}
	run(t, at, d, own)
	self, west, token := "operator "+operator, "peer of pool vms "+peer, "token of pool vms "+bearer
	sitetest.Eventually(t, "the peer is let in", d.has(self, west))

	expires := time.Now().Add(5 * time.Second) // a busy machine has let the bearer in by then
	say(&events.TokenCreated{Pool: "vms", Token: "t", Key: bearer, Expires: events.InstantOf(expires)})
	sitetest.Eventually(t, "the bearer of a token is let in", d.has(self, west, token))
	sitetest.Eventually(t, "the token has expired", d.has(self, west))
	if time.Now().Before(expires) {
		t.Error("it expired too early")
	}
	say(&events.PeerAdded{Pool: "vms", Peer: "evil", Key: operator, Direction: events.ReceiveAndSend})
	say(&events.PeerRemoved{Pool: "vms", Peer: "w"})
	sitetest.Eventually(t, "the peer is removed, and the operator as it was", d.has(self))
}

// The first update has the invited keys already. An earlier one would disconnect them from an external server.
func TestFirstUpdateIsComplete(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	publish := func(f events.Fact) {
		t.Helper()
		if _, err := at.Bus.Publish(t.Context(), events.StreamPools, f); err != nil {
			t.Fatal(err)
		}
	}
	operator, invited := draw(t), draw(t)
	publish(&events.KeyInvited{Name: "hv1", Role: "gateway", Key: invited})
	d := &door{}
	own := []grants.User{grants.Operator("east").User(operator)}
	run(t, at, d, own)
	sitetest.Eventually(t, "the key is admitted", d.has("operator "+operator, "hv1, invited as gateway "+invited))
	d.mu.Lock()
	if d.told != 1 {
		t.Errorf("%d updates", d.told)
	}
	d.mu.Unlock()
	publish(&events.KeyRevoked{Name: "hv1", Key: invited})
	sitetest.Eventually(t, "the key is revoked", d.has("operator "+operator))
}
