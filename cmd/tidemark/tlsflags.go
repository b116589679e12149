package main

import (
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/base/fault"
)

// tlsFlags configure TLS for one listener: nbd, nats or http.
type tlsFlags struct{ listener, cert, key, clientCA string }

func (t *tlsFlags) register(f *pflag.FlagSet, listener string) {
	t.listener = listener
	also := ""
	if listener == listenerNBD {
		also = ", except on unix sockets"
		f.StringVar(&t.clientCA, listener+"-tls-client-ca", "", "PEM `file` with CA certificates; clients need a certificate signed by one of them")
	}
	f.StringVar(&t.cert, listener+"-tls-cert", "", "PEM `file` with this server's certificate: "+strings.ToUpper(listener)+" clients must use TLS"+also)
	f.StringVar(&t.key, listener+"-tls-key", "", "PEM `file` with the certificate's key")
}

// listenerNBD is the only listener that can require client certificates.
const listenerNBD = "nbd"

func (t *tlsFlags) configured() bool { return t.cert != "" }

func (t *tlsFlags) check() error {
	if (t.cert == "") != (t.key == "") {
		return fault.New(fault.Usage, "--%[1]s-tls-cert and --%[1]s-tls-key belong together", t.listener)
	}
	if t.clientCA != "" && !t.configured() {
		return fault.New(fault.Usage, "--%[1]s-tls-client-ca needs --%[1]s-tls-cert", t.listener)
	}
	return nil
}

// open reads the files; it returns nil where TLS is not configured.
func (t *tlsFlags) open() (*certificate.Certificate, error) {
	if !t.configured() {
		return nil, nil //nolint:nilnil // no TLS is a configuration
	}
	c, err := certificate.Open(t.listener, certificate.Files{Certificate: t.cert, Key: t.key, ClientAuthorities: t.clientCA})
	if err != nil {
		return nil, fault.New(fault.Usage, "--%s-tls-cert: certificate for %s clients: %w", t.listener, strings.ToUpper(t.listener), err)
	}
	return c, nil
}
