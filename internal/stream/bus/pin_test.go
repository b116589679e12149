package bus_test

import (
	"errors"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/detour"
	"tidemark/internal/stream/bus"
)

func TestConnectionStaysAtItsSite(t *testing.T) {
	t.Parallel()
	for name, options := range map[string][]nats.Option{
		"of a gate":         nil,
		"of a node":         {detour.Allow(bus.ProbeLeader)},
		"of the CSI driver": {nats.RetryOnFailedConnect(true), nats.IgnoreAuthErrorAbort(), detour.Allow(nil)},
		"with a buffer":     {nats.ReconnectBufSize(1 << 20)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			east := sitetest.Start(t, "east")
			address := sitetest.NewAddress(t, east)
			pin := new(bus.Pin)
			b, err := bus.Connect(bus.Config{URL: address.URL, Pin: pin, Log: east.Log, Options: options})
			if err != nil {
				t.Fatal(err)
			}
			defer b.Close()
			sitetest.Eventually(t, "the site is learned", func() bool { return pin.Site().UUID == east.Node.Site.UUID })
			// The other site's answers would arrive here, if the subscription were repeated there.
			everything, err := b.Conn().SubscribeSync("_INBOX.>")
			if err != nil {
				t.Fatal(err)
			}

			address.DemandStaysOut(t, func() { _ = b.Conn().Publish("secret", nil) }) // fails without a buffer
			if taken, _, _ := everything.Pending(); taken > 0 || b.Conn().IsConnected() {
				t.Errorf("%d messages were taken from the other site; connected: %t", taken, b.Conn().IsConnected())
			}
			address.GiveTo(east)
			sitetest.Eventually(t, "the connection is back", b.Conn().IsConnected)
		})
	}
}

// No process answers after an external server has restarted, and the last identity in POOLS may be malformed.
func TestRestartedServerIsRecognisedByItsStream(t *testing.T) {
	t.Parallel()
	folder := sitetest.Folder(t)
	east := sitetest.StartIn(t, "east", folder)
	address := sitetest.NewAddress(t, east)
	b, err := bus.Connect(bus.Config{URL: address.URL, Pin: bus.PinTo(east.Node.Site.UUID), Log: east.Log})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if _, err := east.Bus.Conn().RequestWithContext(t.Context(), (&events.SiteNumbered{}).Subject(), []byte("malformed")); err != nil {
		t.Fatal(err)
	}
	before := b.Conn().ConnectedServerId()
	east.Bus.Close()
	east.Server.Stop()
	address.GiveTo(sitetest.StartIn(t, "east", folder))
	sitetest.Eventually(t, "the connection is back", func() bool {
		now := b.Conn().ConnectedServerId()
		return now != "" && now != before
	})
}

func TestFirstConnectionIsChecked(t *testing.T) {
	t.Parallel()
	east, west := sitetest.Start(t, "east"), sitetest.Start(t, "west")
	pin := bus.PinTo(east.Node.Site.UUID)
	if _, err := pin.Reach(west.Server.URL()); !errors.Is(err, bus.ErrOtherSite) {
		t.Errorf("at the other site: %v", err)
	}
	if err := west.Bus.RemoveLog(t.Context(), events.StreamPools); err != nil {
		t.Fatal(err)
	}
	if _, err := pin.Reach(west.Server.URL()); !errors.Is(err, bus.ErrUnknownSite) {
		t.Errorf("at a server without a site: %v", err)
	}
	nc, err := pin.Reach(east.Server.URL())
	if err != nil {
		t.Fatal(err)
	}
	nc.Close()
	if name := pin.Site().Name; name != "east" {
		t.Errorf("the site's name is %q", name)
	}
}
