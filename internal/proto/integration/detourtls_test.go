package integration_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/detour"
)

func TestDetourToAnAddressThatTheCertificateLacks(t *testing.T) {
	t.Parallel()
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	public, private, err := ed25519.GenerateKey(rand.Reader)
	ok(err)
	template := &x509.Certificate{DNSNames: []string{"localhost"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	ok(err)
	certificate, err := x509.ParseCertificate(der)
	ok(err)
	trusted := x509.NewCertPool()
	trusted.AddCert(certificate)
	start := func() (port string) {
		s, err := server.NewServer(&server.Options{
			Host: "127.0.0.1", Port: -1, NoLog: true, NoSigs: true, TLSTimeout: 60, Cluster: server.ClusterOpts{Name: "east", Host: "127.0.0.1", Port: -1},
			TLSConfig: &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}},
		})
		ok(err)
		s.Start()
		t.Cleanup(s.Shutdown)
		if !s.ReadyForConnections(time.Minute) {
			t.Fatal("the server does not start")
		}
		_, port, err = net.SplitHostPort(s.Addr().String())
		ok(err)
		return port
	}
	nc, err := nats.Connect("tls://localhost:"+start(), nats.Secure(&tls.Config{RootCAs: trusted}), nats.Timeout(time.Minute),
		detour.Allow(nil, "tls://127.0.0.1:"+start()))
	ok(err)
	defer nc.Close()
	sitetest.Eventually(t, "the other server is reached", func() bool { return len(slices.Collect(detour.Others(t.Context(), nc))) == 1 })
}
