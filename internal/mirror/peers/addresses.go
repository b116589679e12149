package peers

import (
	"context"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/stream/bus"
)

// headStart is how long one address of a site is tried alone, before the next is tried concurrently.
const headStart = 300 * time.Millisecond

// Addresses splits a site's comma-separated list of URLs, one for each of its nodes.
func Addresses(list string) []string {
	all := strings.Split(list, ",")
	for i, one := range all {
		all[i] = strings.TrimSuffix(strings.TrimSpace(one), "/") // releases up to 0.6.0 have stored a slash in some lists
	}
	return all
}

// Shuffled returns the addresses of a list in random order, so that not all clients choose one node.
func Shuffled(list string) []string {
	all := Addresses(list)
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// List joins the addresses of a site's nodes into one sorted, comma-separated list for its peers. It drops addresses
// from the end until the list is shorter than bytesMax, but keeps at least one address. Loopback addresses are left out
// if there is any other address, because they would lead a peer to its own machine.
func List(addresses []string, bytesMax int) string {
	all := slices.Compact(slices.Sorted(slices.Values(addresses)))
	if remote := slices.DeleteFunc(slices.Clone(all), isLoopback); len(remote) > 0 {
		all = remote
	}
	for len(all) > 1 && len(strings.Join(all, ",")) >= bytesMax {
		all = all[:len(all)-1]
	}
	return strings.Join(all, ",")
}

func isLoopback(address string) bool {
	u, err := url.Parse(address)
	return err == nil && (u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback())
}

// Overlap reports whether two lists have an address in common.
func Overlap(a, b string) bool {
	return slices.ContainsFunc(Addresses(a), func(one string) bool { return slices.Contains(Addresses(b), one) })
}

// Reach connects to whichever NATS server in a comma-separated list answers first. Its attempts overlap, each starting
// at most headStart after the previous one. The NATS library would try the servers one at a time, and wait for each
// node that is frozen or cut off. A server of another site than pin's counts as a failed attempt.
func Reach(pin *bus.Pin, list string, options ...nats.Option) (*nats.Conn, error) {
	type try struct {
		nc  *nats.Conn
		err error
	}
	left := Shuffled(list)
	ended := make(chan try, len(left))
	underway := 0
	var failure error
	for len(left) > 0 || underway > 0 {
		var next <-chan time.Time
		if len(left) > 0 {
			go func(address string) {
				nc, err := pin.Reach(address, options...)
				ended <- try{nc, err}
			}(left[0])
			left = left[1:]
			underway++
			next = time.After(headStart)
		}
		select {
		case <-next:
		case t := <-ended:
			underway--
			if t.err != nil {
				failure = MoreInformative(failure, t.err)
				continue
			}
			// The attempts that succeed later are closed.
			go func(late int) {
				for range late {
					if t := <-ended; t.err == nil {
						t.nc.Close()
					}
				}
			}(underway)
			return t.nc, nil
		}
	}
	return nil, failure
}

// Detours returns NATS options that let requests to a peer go through another node of the peer, if the connected node
// cannot serve them; see package detour. Only the addresses in the peer's record are used. The result is nil if the
// peer has one address, or is this site itself.
func Detours(peer events.PeerAdded) []nats.Option {
	if peer.SameSite || len(Addresses(peer.URL)) == 1 {
		return nil
	}
	probe := func(ctx context.Context, nc *nats.Conn) error { return api.ProbePeerQuorum(ctx, nc, peer.PoolThere()) }
	return []nats.Option{nats.IgnoreDiscoveredServers(), detour.Allow(probe, Addresses(peer.URL)...)}
}

// MoreInformative returns whichever of two connection errors tells an operator more. It keeps the earlier error,
// before, if that has a specific cause such as a refused key. If before is nil, or only says that the site was not
// reached, it returns the later error, now.
func MoreInformative(before, now error) error {
	if before != nil && ClassifyDialError(before, "").Code != fault.Timeout {
		return before
	}
	return now
}

// Roaming returns the options with which a long-lived connection to a site of several nodes leaves a hanging node: it
// pings at the given interval, and moves to the next node after two unanswered pings.
func Roaming(list string, every time.Duration) []nats.Option {
	if len(Addresses(list)) == 1 {
		return nil
	}
	return []nats.Option{nats.PingInterval(every)}
}
