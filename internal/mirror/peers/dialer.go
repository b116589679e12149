package peers

import (
	"crypto/tls"
	"errors"
	"io/fs"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// Dialer holds the credentials with which a site connects to others. The zero value has no key, and trusts the system's
// certificates.
type Dialer struct {
	// Key is the site's own, the same for all its nodes; nil: it has none.
	Key *keys.Key
	// Trust is what a peer's certificate is checked with.
	Trust *tls.Config
	// Home is the site's own NATS, where a pool follows another of the site. The address that peers are
	// given may not lead there from here.
	Home *bus.Bus
}

// Public returns the public half of the site's key; empty: it has none.
func (d Dialer) Public() string {
	if d.Key == nil {
		return ""
	}
	return d.Key.Public()
}

// Route returns the URL and options for a connection to a peer.
func (d Dialer) Route(peer events.PeerAdded) (url string, options []nats.Option, err error) {
	if peer.SameSite {
		return d.Home.Entrance()
	}
	options, err = d.Options(peer)
	return peer.URL, options, err
}

// Options returns what a connection to a peer needs besides its address.
func (d Dialer) Options(peer events.PeerAdded) ([]nats.Option, error) {
	if !peer.Auth {
		return d.With(nil), nil
	}
	if d.Key == nil {
		return nil, fault.New(fault.Denied, "site %s lets only users in, and this process has no key of this site: name it with --site-key", peer.Site)
	}
	return d.With(d.Key), nil
}

// With returns the options for a connection to another site that authenticates with a key; nil is none.
func (d Dialer) With(key *keys.Key) []nats.Option {
	options := key.Options()
	if d.Trust != nil {
		options = append(options, keys.Trusting(d.Trust))
	}
	return options
}

// Refused classifies a failure to reach another site's NATS by what an operator must do about it. whose names the
// credentials that were used.
func Refused(err error, whose string) *fault.Error {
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
		return fault.New(fault.Denied, "TLS: its certificate is not trusted here (--nats-ca names who is): %w", err)
	case errors.As(err, &record), errors.Is(err, nats.ErrSecureConnWanted), errors.Is(err, nats.ErrSecureConnRequired):
		return fault.New(fault.Denied, "TLS: %w", err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission):
		return fault.New(fault.Usage, "%w", err)
	}
	return fault.New(fault.Timeout, "%w", err)
}
