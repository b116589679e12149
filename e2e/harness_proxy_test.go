package e2e_test

import (
	"bytes"
	"sync/atomic"
	"testing"

	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
)

// link is a [faultlink.Link] between sites. Its rate limits each connection, and only towards the client.
type link struct {
	*faultlink.Link
	// only, if set, names the one site that may reach its peer through this link. Otherwise another site could take
	// the link for the peer's new address.
	only atomic.Pointer[string]
}

// newLink listens for connections to target. rate is in bytes per second; zero is no limit.
func newLink(t testing.TB, target string, rate int) *link {
	t.Helper()
	l := new(link)
	// With a window of one packet, a new rate or a stall takes effect with the next packet.
	config := faultlink.Config{Target: target, PacketBytes: 64 << 10, WindowPackets: 1, FastToTarget: true, Reject: l.isFromOtherSite}
	await(t, waitTimeout, "a link listens", func() (err error) {
		config.Address = sitetest.FreeAddress(t)
		l.Link, err = faultlink.ListenWith(config, faultlink.Speed{Rate: rate})
		return err
	})
	t.Cleanup(l.Close)
	return l
}

func (l *link) setRate(rate int) { l.SetSpeed(faultlink.Speed{Rate: rate}) }

// totalBytes returns the bytes that the link has carried in both directions.
func (l *link) totalBytes() int64 {
	toTarget, toClient := l.Carried()
	return toTarget + toClient
}

// slowDown waits until the link has carried some bytes, and then lowers its rate. A transfer that the test wants to
// interrupt is then still running when the test gets to it, even on a busy machine.
func (l *link) slowDown(t testing.TB, bytes int64, rate int) {
	t.Helper()
	awaitEvery(t, fastPoll, waitTimeout, "the link carries something", func() error {
		return unless(l.totalBytes() >= bytes, "%d bytes of %d", l.totalBytes(), bytes)
	})
	l.setRate(rate)
}

// reserve restricts the link to one site.
func (l *link) reserve(site string) { l.only.Store(&site) }

// isFromOtherSite reports whether a packet is the hello of a site that the link is not reserved for.
func (l *link) isFromOtherSite(packet []byte) bool {
	_, from, isHello := bytes.Cut(packet, []byte("tidemark greeting for "))
	only := l.only.Load()
	return isHello && only != nil && !bytes.HasPrefix(from, []byte(*only+`"`))
}
