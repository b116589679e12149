package natsd

import (
	"crypto/tls"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/certificate"
)

func TestFurtherListenerNeedsTLSAndAKey(t *testing.T) {
	t.Parallel()
	authority, err := certificate.NewAuthority([]byte("secret"), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	leaf, issueErr := certificate.Issue("nats", authority, []string{"127.0.0.1"}, time.Now())
	trust, trustErr := certificate.Only(authority.PEM())
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(issueErr, trustErr, err); err != nil {
		t.Fatal(err)
	}
	cfg := config(t.TempDir())
	cfg.Auth, cfg.TLS = true, leaf.Config()
	s := start(t, cfg)
	defer s.Serve(l)()
	dial := func(options ...nats.Option) error {
		nc, err := nats.Connect(l.Addr().String(), append(options, patient())...)
		nc.Close()
		return err
	}
	if err := dial(append(s.Key().Options(), nats.Secure(trust))...); err != nil {
		t.Errorf("with both: %v", err)
	}
	if err := dial(nats.Secure(trust)); err == nil {
		t.Errorf("without a key: %v", err)
	}
	if err := dial(s.Key().Options()...); !errors.As(err, new(*tls.CertificateVerificationError)) {
		t.Errorf("a client that does not ask for TLS is not made to use it: %v", err)
	}
}
