package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/detour"
	"tidemark/internal/stream/bus"
)

const (
	// connectDelay is the delay between attempts to reach a site. It is short because a guest is waiting.
	connectDelay = 50 * time.Millisecond
	// refusedDelay replaces it while the site refuses the client, because its servers log each attempt.
	refusedDelay = 500 * time.Millisecond
	// diagnoseInterval is how often a client tries a new connection while the old one has not recovered.
	diagnoseInterval = time.Second
	// refusalTimeout is how long a refusal outranks silence. An attempt reports only the last server that it tried, so a
	// cluster with a dead node would alternate between the two.
	refusalTimeout = 10 * time.Second
)

// Site has what is needed to reach a site.
type Site struct {
	URL string
	// Creds and CA name files, as in [bus.Config]. They are read again while the site cannot be reached.
	Creds, CA string
	// Key and Trust replace those files, unless they are nil.
	Key   *keys.Key
	Trust *tls.Config
	// Pin names the site. If it is nil, the client stays with the first site that it reaches.
	Pin *bus.Pin
	// Options are further options of the connection.
	Options []nats.Option
}

// SiteState is the state of the connection to a site.
type SiteState string

// The states of a connection.
const (
	Connected          SiteState = "connected"
	Unreachable        SiteState = "unreachable"
	KeyRefused         SiteState = "key_refused"         // by the site
	CertificateRefused SiteState = "certificate_refused" // the site's, by the client
	OtherSite          SiteState = "other_site"          // answers at the site's address
)

// Refused reports whether a server answers, but a key, a certificate or the server's site prevents the connection.
func (s SiteState) Refused() bool {
	return s == KeyRefused || s == CertificateRefused || s == OtherSite
}

// SiteStatus describes the connection to a site.
type SiteStatus struct {
	URL   string // without secrets
	State SiteState
}

// Sites returns the state of each site, in the order of [Config.Sites]. It does not block.
func (c *Client) Sites() (all []SiteStatus) {
	for _, s := range c.sites {
		state, _ := s.status()
		all = append(all, SiteStatus{URL: redact.URL(s.URL), State: state})
	}
	return all
}

// site is the NATS connection to one site.
type site struct {
	Site
	pin     *bus.Pin // maintain sets it before its first connection
	logger  *slog.Logger
	changed *wait.Signal // notified when an attempt ends differently from the last
	conn    atomic.Pointer[nats.Conn]
	lost    wait.Signal // notified when the connection is lost
	// rejection is the last authorization error that conn has met, perhaps at a server that URL does not name.
	rejection atomic.Pointer[error]

	mu        sync.Mutex
	state     SiteState // empty until an attempt has ended
	why       error     // why the last attempt failed, or nil if it did not
	refusedAt time.Time
}

// maintain keeps a NATS connection to the site until ctx ends. name is the client's name.
//
// A NATS connection reconnects by itself, also to servers that it has learned of. But it does not report every cause of
// failure, and it keeps the key and the certificate authorities that it began with. So while the connection is down,
// maintain also tries new connections, and the first that succeeds replaces the old connection.
func (s *site) maintain(ctx context.Context, name string) {
	defer func() { s.conn.Load().Close() }() // Close accepts nil
	s.pin = cmp.Or(s.Pin, new(bus.Pin))
	backoff := wait.Backoff{First: connectDelay, Max: 5 * connectDelay}
	for ctx.Err() == nil {
		lost := s.lost.Watch()
		old := s.conn.Load()
		if old != nil && old.IsConnected() {
			s.record(nil, time.Now())
			if wait.Receive(ctx, lost) {
				s.rejection.Store(nil)
				s.awaitReconnect(ctx, old)
			}
			continue
		}

		nc, err := s.connect(name)
		switch {
		case old != nil && old.IsConnected(): // old has recovered meanwhile
			nc.Close()
		case err == nil:
			s.conn.Store(nc)
			if old != nil {
				// old may have reconnected at the last moment, and be in use. So its users are told that it is lost.
				s.lost.Notify()
				old.Close() // this waits until old's current attempt to reconnect has ended
			}
		case old == nil || old.IsClosed():
			s.record(err, time.Now())
			wait.Sleep(ctx, s.retryDelay(backoff.Next()))
		default:
			// old is still reconnecting, also to servers that the site's URL does not name. If one of them has rejected the
			// key, that says more than the new attempt's failure to reach a server.
			if rejection := s.rejection.Swap(nil); rejection != nil && stateAfter(err) == Unreachable {
				err = *rejection
			}
			s.record(err, time.Now())
			s.awaitReconnect(ctx, old)
		}
	}
}

// awaitReconnect gives a connection diagnoseInterval to recover by itself.
func (s *site) awaitReconnect(ctx context.Context, nc *nats.Conn) {
	s.mu.Lock()
	// The state is set without record, which would log it. A connection that recovers at once is not worth a log line.
	if s.state == Connected {
		s.state = Unreachable
	}
	s.mu.Unlock()
	deadline := time.Now().Add(diagnoseInterval)
	for nc.IsReconnecting() && time.Now().Before(deadline) {
		if !wait.Sleep(ctx, connectDelay) {
			return
		}
	}
}

func (s *site) connect(name string) (*nats.Conn, error) {
	options := []nats.Option{
		detour.Allow(nil), // a detour leads through another node of the site; each link chooses its own (see [path])
		detour.Inherit(s.conn.Load()),
		nats.IgnoreAuthErrorAbort(), // a node that is starting may refuse every key for a moment
		nats.CustomReconnectDelay(func(int) time.Duration { return s.retryDelay(connectDelay + rand.N(connectDelay)) }),
		nats.DisconnectErrHandler(func(nc *nats.Conn, _ error) {
			if nc == s.conn.Load() {
				s.lost.Notify()
			}
		}),
		nats.ErrorHandler(func(_ *nats.Conn, sub *nats.Subscription, err error) {
			if rejectsKey(err) {
				s.rejection.Store(&err)
				return
			}
			bus.Report(s.logger, sub, err)
		}),
	}
	options = append(options, s.Options...)
	if s.Trust != nil {
		options = append(options, keys.Trusting(s.Trust))
	}
	b, err := bus.Connect(bus.Config{
		Name: "tidemark client " + name, URL: s.URL, Creds: s.Creds, CA: s.CA, Key: s.Key, Pin: s.pin, Log: s.logger, Options: options,
	})
	if err != nil {
		return nil, err
	}
	return b.Conn(), nil
}

// retryDelay returns the usual delay, or refusedDelay while the site refuses the client.
func (s *site) retryDelay(usual time.Duration) time.Duration {
	if state, _ := s.status(); state.Refused() {
		return refusedDelay
	}
	return usual
}

func rejectsKey(err error) bool {
	return errors.Is(err, nats.ErrAuthorization) || errors.Is(err, nats.ErrAuthExpired) || errors.Is(err, nats.ErrAuthRevoked) ||
		errors.Is(err, nats.ErrAccountAuthExpired) || errors.Is(err, nats.ErrNkeysNotSupported)
}

// stateAfter returns the state of a site after an attempt to connect to it has ended with err, which is nil for
// success.
func stateAfter(err error) SiteState {
	var untrusted *tls.CertificateVerificationError
	var file *keys.FileError
	var network *net.OpError
	switch {
	case err == nil:
		return Connected
	case errors.Is(err, bus.ErrOtherSite):
		return OtherSite
	case rejectsKey(err), errors.As(err, &file):
		return KeyRefused
	case errors.As(err, &untrusted), errors.Is(err, nats.ErrSecureConnWanted),
		errors.As(err, &network) && network.Op == "remote error": // a TLS alert
		return CertificateRefused
	}
	return Unreachable
}

// remedy returns advice for the operator on how to fix err, the error of an attempt to connect to the site.
func (s *site) remedy(err error) string {
	var file *keys.FileError
	switch state := stateAfter(err); {
	case errors.As(err, &file):
		return "put the file back"
	case errors.As(err, new(*bus.RefusalError)):
		return "run the gateway as a user that the site admits"
	case errors.Is(err, nats.ErrNkeysNotSupported):
		return "the site asks for no key: give none for it"
	case errors.Is(err, nats.ErrSecureConnWanted):
		return "the site has no TLS: turn it on there, or write nats:// in its URL"
	case state == OtherSite:
		return "start the right site at that address, or restart this process to use the other one, after `tidemark context add` if it has a context for the site"
	case state == KeyRefused:
		return "each site has its own keys: get one with `tidemark access invite gateway` at that site, and give it with --context or --creds"
	case state == CertificateRefused:
		return "give that site's authority with --context or --nats-ca, use a name that its certificate has, and check both clocks"
	}
	return "check that the site runs, and that its NATS server listens at an address that this host reaches"
}

// record stores the result of an attempt to connect to the site; err is nil for success. If the site's state has
// changed, record logs the change and notifies the links.
func (s *site) record(err error, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	state := stateAfter(err)
	was := stateAfter(s.why)
	switch {
	case state.Refused():
		s.refusedAt = now
	case state == Unreachable && was.Refused() && now.Sub(s.refusedAt) < refusalTimeout:
		return // keep the recent refusal, or a cluster with a dead node would alternate between the two states
	}
	s.state = state
	s.why = err
	if state == was {
		return
	}

	log := s.logger.With("url", redact.URL(s.URL))
	switch state {
	case Connected:
		log.Info("a site is connected")
	case Unreachable:
		log.Warn("a site cannot be reached, and is tried again", "error", err, "advice", s.remedy(err))
	case KeyRefused:
		log.Error("a site refuses the key: its directories cannot be served, also after a fail-over",
			"creds", s.Creds, "error", err, "advice", s.remedy(err))
	case OtherSite:
		log.Error("another site has taken a site's address, and is not used", "error", err, "advice", s.remedy(err))
	case CertificateRefused:
		log.Error("a site's certificate is refused: its directories cannot be served, also after a fail-over",
			"error", err, "advice", s.remedy(err))
	}
	s.changed.Notify()
}

// status returns the state, and why the last attempt failed.
func (s *site) status() (SiteState, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.state, Unreachable), s.why
}

// connection returns the NATS connection, or an error while it is down.
func (s *site) connection() (*nats.Conn, error) {
	if nc := s.conn.Load(); nc != nil && nc.IsConnected() {
		return nc, nil
	}
	switch _, why := s.status(); {
	case why == nil:
		return nil, fault.New(fault.Timeout, "no connection to NATS at %s", redact.URL(s.URL))
	case errors.As(why, new(*bus.RefusalError)):
		return nil, fault.New(fault.Denied, "%w", why)
	case errors.Is(why, nats.ErrAuthorization):
		return nil, fault.New(fault.Denied, "%w: give other credentials with --creds", why)
	default:
		return nil, fault.New(fault.Timeout, "%w", why)
	}
}

// down reports whether the site has no connection although at least one attempt has ended.
func (s *site) down() bool {
	s.mu.Lock()
	tried := s.state != ""
	s.mu.Unlock()
	_, err := s.connection()
	return tried && err != nil
}
