package detour

import (
	"crypto/tls"
	"errors"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
)

// Connect is [nats.Connect], with the rule of [ConnectWith] for TLS.
func Connect(urls string, options ...nats.Option) (*nats.Conn, error) {
	o := nats.GetDefaultOptions()
	for one := range strings.SplitSeq(urls, ",") {
		if one = strings.TrimSuffix(strings.TrimSpace(one), "/"); one != "" {
			o.Servers = append(o.Servers, one)
		}
	}
	for _, option := range options {
		if option == nil {
			continue
		}
		if err := option(&o); err != nil {
			return nil, err
		}
	}
	return ConnectWith(o)
}

// ConnectWith is [nats.Options.Connect], except that a TLS configuration alone does not demand TLS: it only verifies the
// servers that have it. One authority applies to all sites of a gateway and all peers of a site, and some of those may
// have no TLS. The option Secure and a URL's scheme do demand it, and a connection that has begun with TLS keeps it.
func ConnectWith(o nats.Options) (*nats.Conn, error) {
	urls := append([]string{o.Url}, o.Servers...)
	if o.TLSConfig == nil || o.Secure || slices.ContainsFunc(urls, hasOtherScheme) {
		return o.Connect()
	}

	if o.InProcessServer == nil {
		withTLS := o
		withTLS.RetryOnFailedConnect = false
		nc, err := withTLS.Connect()
		// The error is that of the last server, so one that is down hides what the others have answered.
		hidden := len(o.Servers) > 1 && (errors.Is(err, nats.ErrNoServers) || errors.As(err, new(*net.OpError)))
		mayLackTLS := errors.Is(err, nats.ErrSecureConnWanted) || (hidden && !errors.Is(err, nats.ErrTLS))
		if err == nil || (!mayLackTLS && !o.RetryOnFailedConnect) {
			return nc, err
		}
		if errors.Is(err, nats.ErrTLS) { // the server has TLS, so the retries must verify it with this configuration
			return o.Connect()
		}
	}

	trust := o.TLSConfig
	o.TLSConfig = nil
	nc, err := o.Connect()
	if err == nil {
		setTrust(nc, trust)
	}
	return nc, err
}

func hasOtherScheme(url string) bool {
	scheme, _, has := strings.Cut(url, "://")
	return has && scheme != "nats"
}

// setTrust makes a connection verify with trust any later server that asks for TLS. The client library has no method for
// that, and reads its options under a private lock when it reconnects.
func setTrust(nc *nats.Conn, trust *tls.Config) {
	field := reflect.ValueOf(nc).Elem().FieldByName("mu")
	if !field.IsValid() || field.Type() != reflect.TypeFor[sync.RWMutex]() {
		return // the system's authorities verify such a server
	}
	mu := (*sync.RWMutex)(field.Addr().UnsafePointer())
	mu.Lock()
	defer mu.Unlock()
	nc.Opts.TLSConfig = trust
}
