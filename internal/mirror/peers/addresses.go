package peers

import (
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// headStart is how long an address of a site has to itself, before the next is tried beside it.
const headStart = 300 * time.Millisecond

// Addresses returns the URLs of a list with commas: where a site is reached, at one for each of its nodes.
func Addresses(list string) []string {
	all := strings.Split(list, ",")
	for i, one := range all {
		all[i] = strings.TrimSuffix(strings.TrimSpace(one), "/")
	}
	return all
}

// Shuffled returns the addresses of a list in any order, so that not all who come choose one node.
func Shuffled(list string) []string {
	all := Addresses(list)
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// List returns one list of addresses, the same for any order, of at most so many bytes. Loopback is left out if
// there is anything else: it would lead a peer to its own machine.
func List(addresses []string, bytesMax int) string {
	all := slices.Compact(slices.Sorted(slices.Values(addresses)))
	if far := slices.DeleteFunc(slices.Clone(all), isLoopback); len(far) > 0 {
		all = far
	}
	for len(all) > 1 && len(strings.Join(all, ",")) >= bytesMax {
		all = all[:len(all)-1]
	}
	list := strings.Join(all, ",")
	// The first release checks a list as if it were one URL. That passes, but after an IPv6 address only if the
	// rest looks like a path.
	if _, err := url.Parse(list); err != nil {
		return strings.Replace(list, ",", "/,", 1)
	}
	return list
}

func isLoopback(address string) bool {
	u, err := url.Parse(address)
	return err == nil && (u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback())
}

// Overlap reports whether two lists have an address in common.
func Overlap(a, b string) bool {
	return slices.ContainsFunc(Addresses(a), func(one string) bool { return slices.Contains(Addresses(b), one) })
}

// Reach connects to whichever address of a list answers first. nats.go would try them in turn, and wait for each
// node that is frozen or cut off.
func Reach(list string, options ...nats.Option) (*nats.Conn, error) {
	type try struct {
		nc  *nats.Conn
		err error
	}
	left := Shuffled(list)
	ended, underway := make(chan try, len(left)), 0
	var failure error
	for len(left) > 0 || underway > 0 {
		var next <-chan time.Time
		if len(left) > 0 {
			go func(address string) {
				nc, err := bus.Reach(address, options...)
				ended <- try{nc, err}
			}(left[0])
			left, underway, next = left[1:], underway+1, time.After(headStart)
		}
		select {
		case <-next:
		case t := <-ended:
			if underway--; t.err != nil {
				failure = Telling(failure, t.err)
				continue
			}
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

// Telling returns the error of two addresses that says more: a refusal rather than silence. before may be nil.
func Telling(before, now error) error {
	if before != nil && Refused(before, "").Code != fault.Timeout {
		return before
	}
	return now
}

// Roaming returns what a lasting connection to a site of several nodes needs to leave one that stands still: it
// asks so often, and goes to the next after two questions without an answer.
func Roaming(list string, every time.Duration) []nats.Option {
	if len(Addresses(list)) == 1 {
		return nil
	}
	return []nats.Option{nats.PingInterval(every)}
}
