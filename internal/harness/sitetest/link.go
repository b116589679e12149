package sitetest

import (
	"net/url"
	"testing"
	"time"

	"tidemark/internal/harness/faultlink"
)

// Link is a [faultlink.Link] to a site's NATS, on which each connection has its own rate.
type Link struct {
	*faultlink.Link
	URL string // for clients to connect to
}

// NewLink returns a healthy and fast link to the site at a URL. It is closed when the test ends.
func NewLink(t testing.TB, to string) *Link {
	t.Helper()
	u, err := url.Parse(to)
	if err != nil {
		t.Fatal(err)
	}
	link, err := faultlink.ListenWith(faultlink.Config{Target: u.Host, PacketBytes: 16 << 10, WindowPackets: 64}, faultlink.Speed{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(link.Close)
	return &Link{link, link.URL()}
}

// Slow sets the one-way delay, and the bytes per second of each connection; zero is no limit.
func (l *Link) Slow(delay time.Duration, rate int) {
	l.SetSpeed(faultlink.Speed{Rate: rate, RoundTrip: 2 * delay})
}

// Received returns how many bytes the site has sent into the link.
func (l *Link) Received() int64 {
	_, toClient := l.Carried()
	return toClient
}
