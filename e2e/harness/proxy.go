package harness

import (
	"bytes"
	"sync/atomic"
	"testing"

	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
)

// Link is a [faultlink.Link] between sites. Its rate limits each connection, and only towards the client.
type Link struct {
	*faultlink.Link
	// only, if set, names the one site that may reach its peer through this link. Otherwise another site could take
	// the link for the peer's new address.
	only atomic.Pointer[string]
}

// NewLink listens for connections to target. rate is in bytes per second; zero is no limit.
func NewLink(t testing.TB, target string, rate int) *Link {
	t.Helper()
	l := new(Link)
	// With a window of one packet, a new rate or a stall takes effect with the next packet.
	config := faultlink.Config{Target: target, PacketBytes: 64 << 10, WindowPackets: 1, FastToTarget: true, Reject: l.isFromOtherSite}
	Await(t, WaitTimeout, "a link listens", func() (err error) {
		config.Address = sitetest.FreeAddress(t)
		l.Link, err = faultlink.ListenWith(config, faultlink.Speed{Rate: rate})
		return err
	})
	t.Cleanup(l.Close)
	return l
}

func (l *Link) SetRate(rate int) { l.SetSpeed(faultlink.Speed{Rate: rate}) }

// TotalBytes returns the bytes that the link has carried in both directions.
func (l *Link) TotalBytes() int64 {
	toTarget, toClient := l.Carried()
	return toTarget + toClient
}

// SlowDown waits until the link has carried some bytes, and then lowers its rate. A transfer that the test wants to
// interrupt is then still running when the test gets to it, even on a busy machine.
func (l *Link) SlowDown(t testing.TB, bytes int64, rate int) {
	t.Helper()
	AwaitEvery(t, FastPoll, WaitTimeout, "the link carries something", func() error {
		return Unless(l.TotalBytes() >= bytes, "%d bytes of %d", l.TotalBytes(), bytes)
	})
	l.SetRate(rate)
}

// reserve restricts the link to one site.
func (l *Link) reserve(site string) { l.only.Store(&site) }

// isFromOtherSite reports whether a packet is the hello of a site that the link is not reserved for.
func (l *Link) isFromOtherSite(packet []byte) bool {
	_, from, isHello := bytes.Cut(packet, []byte("tidemark greeting for "))
	only := l.only.Load()
	return isHello && only != nil && !bytes.HasPrefix(from, []byte(*only+`"`))
}
