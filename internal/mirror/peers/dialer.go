package peers

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"tidemark/events"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// Dialer holds the credentials with which a site connects to others. The zero value has no key, and trusts the system's
// certificates.
type Dialer struct {
	// Key is the site's own, the same for all its nodes; nil: it has none. The pairing keys are derived from it.
	Key *keys.Key
	// Trust verifies the certificate of a peer that has no authority of its own; nil: the system's authorities.
	Trust *tls.Config
	// Home is the site's own NATS, used when a pool follows another pool of the same site. The address that peers are
	// given may not be reachable from here.
	Home *bus.Bus
	// Pins has a [*bus.Pin] for each peer, by its UUID. If it is nil, any site may answer at a peer's address.
	Pins *sync.Map
	// KeptOut reports whether a restore has brought back a peer that was removed. It may be nil.
	KeptOut func(events.PeerAdded) bool
}

// Pin returns the pin that keeps connections at a peer's site, or nil.
func (d Dialer) Pin(peer events.PeerAdded) *bus.Pin {
	switch {
	case d.Pins == nil:
		return nil
	case peer.SameSite:
		return d.Home.Pin()
	}
	stored, _ := d.Pins.LoadOrStore(peer.Peer, bus.PinTo(peer.Peer))
	pin, _ := stored.(*bus.Pin) // the map holds nothing else
	return pin
}

// Public returns the public half of the site's key; empty: it has none.
func (d Dialer) Public() string {
	if d.Key == nil {
		return ""
	}
	return d.Key.Public()
}

// PairingKey returns the public half of the key that this site uses for one peer only, given the peer's UUID. That
// pairing key is derived from the site's own key. The result is empty if the site has no key.
func (d Dialer) PairingKey(peer string) string {
	if d.Key == nil {
		return ""
	}
	key, err := d.Key.Pairing(peer)
	if err != nil {
		return ""
	}
	return key.Public()
}

// Pass returns the secret with which this site's followers prove their site to a peer. It is empty if the site has no
// key, and for a pool of this site.
func (d Dialer) Pass(peer events.PeerAdded) string {
	if d.Key == nil || peer.SameSite {
		return ""
	}
	pass, _ := d.Key.Pass(peer.Peer, peer.Key) // fails only for a key without a seed
	return pass
}

// HashPass returns what a site stores of a peer's pass. It is empty for no pass.
func HashPass(pass string) string {
	if pass == "" {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(pass)))
}

// loginKey returns the key with which the site logs in at a peer, or nil if the peer requires none.
func (d Dialer) loginKey(peer events.PeerAdded) (*keys.Key, error) {
	switch {
	case d.KeptOut != nil && d.KeptOut(peer):
		return nil, fault.New(fault.Denied,
			"site %s was removed as a peer, and came back with a restore: see `%s`", peer.Site, hints.Command("access", "compare"))
	case !peer.Auth:
		return nil, nil //nolint:nilnil // a nil key does not authenticate
	case d.Key == nil:
		return nil, fault.New(fault.Denied,
			"site %s admits only known users, and this process has no key of this site: name it with --site-key", peer.Site)
	case peer.DialsWithPairingKey:
		return d.Key.Pairing(peer.Peer)
	}
	return d.Key, nil
}

// Route returns the URL and options for a connection to a peer.
func (d Dialer) Route(peer events.PeerAdded) (url string, options []nats.Option, err error) {
	if peer.SameSite {
		return d.Home.ConnectOptions()
	}
	options, err = d.Options(peer)
	return peer.URL, options, err
}

// Options returns what a connection to a peer needs besides its address.
func (d Dialer) Options(peer events.PeerAdded) ([]nats.Option, error) {
	key, err := d.loginKey(peer)
	if err != nil {
		return nil, err
	}
	return d.With(key, peer.Authority)
}

// With returns the NATS options for a connection to another site. The connection authenticates with key, or not at all
// if key is nil. authority is that site's own certificate authority in PEM, or empty. If it is given, the connection
// requires TLS, and trusts only that authority.
func (d Dialer) With(key *keys.Key, authority string) ([]nats.Option, error) {
	options := key.Options()
	if authority != "" {
		trust, err := certificate.Only(authority)
		if err != nil {
			return nil, fault.New(fault.Denied, "TLS: %w", err)
		}
		return append(options, nats.Secure(trust)), nil
	}
	if d.Trust != nil {
		options = append(options, keys.Trusting(d.Trust))
	}
	return options, nil
}

// Endpoint is where and how a peer is reached. Connections to equal endpoints are interchangeable.
type Endpoint struct {
	api.Endpoint
	peer       string
	pairingKey bool
}

// EndpointOf returns the endpoint of a peer.
func EndpointOf(peer events.PeerAdded) Endpoint {
	return Endpoint{
		URL: peer.URL, Auth: peer.Auth, Authority: peer.Authority,
		peer:       peer.Peer,
		pairingKey: peer.Auth && peer.DialsWithPairingKey,
	}
}

// ClassifyDialError turns a failure to connect to another site's NATS into an error whose code says what an operator
// must fix: Denied for a key or TLS, Usage for an unreadable file, and Timeout for anything else. An error that has a
// code already keeps it. The parameter whose describes the credentials for the message, as in "the key of this site".
func ClassifyDialError(err error, whose string) *fault.Error {
	var authority *tls.CertificateVerificationError
	var record tls.RecordHeaderError
	var coded *fault.Error
	switch {
	case errors.As(err, &coded):
		return coded
	case errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrAuthExpired), errors.Is(err, nats.ErrAuthRevoked),
		errors.Is(err, nats.ErrNkeysNotSupported):
		return fault.New(fault.Denied, "its NATS refuses %s: %w", whose, err)
	case errors.As(err, &authority):
		return fault.New(fault.Denied, "TLS: its certificate is not trusted here (a peer's own authority comes with its token; --nats-ca names those for other peers): %w", err)
	case errors.As(err, &record), errors.Is(err, nats.ErrSecureConnWanted), errors.Is(err, nats.ErrSecureConnRequired):
		return fault.New(fault.Denied, "TLS: %w", err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission):
		return fault.New(fault.Usage, "%w", err)
	}
	return fault.New(fault.Timeout, "%w", err)
}

// errDenied ends a request that the other site's NATS does not permit.
var errDenied = errors.New("its NATS does not permit this request")

// Denied reports whether a context from [Dialer.Visit] ended because the other site did not permit a request, as
// when this site is no longer a peer there.
func Denied(ctx context.Context) bool { return errors.Is(context.Cause(ctx), errDenied) }

// connectTimeout is how long another site's NATS may be silent while this site connects.
const connectTimeout = 5 * time.Second

// Visit opens a short-lived connection to a peer site, for a few requests. The requests should use the returned context
// visit, which ends if the peer's NATS does not permit one of them. The function leave closes the connection, as does
// the end of ctx. The parameter from is this site's name, and goes into the connection's name.
func (d Dialer) Visit(
	ctx context.Context, peer events.PeerAdded, from string,
) (nc *nats.Conn, visit context.Context, leave func(), err error) {
	key, err := d.loginKey(peer)
	if err != nil {
		return nil, ctx, nil, err
	}
	options, err := d.With(key, peer.Authority)
	if err != nil {
		return nil, ctx, nil, err
	}

	visit, end := context.WithCancelCause(ctx)
	dialler := &visitDialer{ctx: visit}
	// A connection that is for no existing directory has a small grant; see [grants.ConnectionFor].
	options = append(options, nats.Name(grants.ConnectionFor("tidemark greeting", from)), nats.Timeout(connectTimeout),
		nats.NoReconnect(), nats.SetCustomDialer(dialler),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			if errors.Is(err, nats.ErrPermissionViolation) {
				end(errDenied)
			}
		}))
	if key != nil {
		options = append(options, keys.PrivateInbox(grants.HelloInbox(key.Public())))
	}

	if nc, err = Reach(d.Pin(peer), peer.URL, options...); err != nil {
		end(nil)
		dialErr := dialler.err.Load()
		dialFailed := dialErr != nil && *dialErr != nil
		if dialFailed && ClassifyDialError(err, "").Code == fault.Timeout {
			err = *dialErr // nats.go reports only that there is no server
		}
		return nil, ctx, nil, ClassifyDialError(err, "the key of this site")
	}
	leave = func() {
		nc.Close()
		end(nil)
	}
	return nc, visit, leave, nil
}

// visitDialer makes connections that end with ctx.
type visitDialer struct {
	ctx context.Context       //nolint:containedctx // nats.go has none to give
	err atomic.Pointer[error] // of the last dial
}

// Dial implements [nats.CustomDialer].
func (d *visitDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(d.ctx, network, address)
	d.err.Store(&err)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(d.ctx, func() { _ = conn.Close() })
	return conn, nil
}

// Cause returns in a few words why a site does not reply, without the address and the wrapping errors.
func Cause(err error) prose.Text {
	if errno, ok := errors.AsType[syscall.Errno](err); ok && errors.As(err, new(*net.OpError)) {
		return prose.Of(errno)
	}
	if failed, ok := errors.AsType[*net.DNSError](err); ok {
		return prose.Plain(failed.Err)
	}
	switch {
	case errors.Is(err, nats.ErrNoServers): // nats.go returns it for a refused connection
		return prose.Of(syscall.ECONNREFUSED)
	case rpc.IsNoResponder(err):
		return "its NATS server runs, but no service answers"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled),
		errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, nats.ErrTimeout):
		return "no answer"
	}
	return prose.Of(err)
}

// signedBytes returns the bytes that a site signs, with its key, for a request to another site. The NATS permissions
// prove only that some peer of the pool has sent the request, and the signature proves which peer. The bytes include
// the subject, which names the request and the pool.
//
// A site may also use the same key to log in at a peer, by signing a nonce that the peer chooses. That peer must not
// get a valid signature of a request in this way. A nonce is always UTF-8 text, so these bytes begin with 0xff, which
// no such text contains.
func signedBytes(subject string, body []byte) []byte {
	return append([]byte("\xff"+subject+"\n"), body...)
}

// Sign builds a request about a pool that other sites can attribute to this site. Without a key it is not signed.
func (d Dialer) Sign(subject, pool string, body any) (api.Signed, error) {
	text, err := json.Marshal(body)
	if err != nil {
		return api.Signed{}, fault.New(fault.Internal, "encode request: %w", err)
	}
	signed := api.Signed{Pool: pool, Body: text}
	if d.Key != nil {
		if signed.Signature, err = d.Key.Sign(signedBytes(subject, text)); err != nil {
			return api.Signed{}, fault.New(fault.Internal, "sign request: %w", err)
		}
	}
	return signed, nil
}

// Proves reports whether a request to subject was signed by the holder of the public key.
func Proves(r api.Signed, subject, key string) bool {
	public, err := nkeys.FromPublicKey(key)
	return err == nil && public.Verify(signedBytes(subject, r.Body), r.Signature) == nil
}
