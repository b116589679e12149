package bus_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http/httptest"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

func TestAuthorityVerifiesAServerThatTurnsTLSOn(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	https := httptest.NewTLSServer(nil) // for its certificate
	https.Close()
	trust := &tls.Config{RootCAs: x509.NewCertPool()}
	trust.RootCAs.AddCert(https.Certificate())
	trusting := keys.Trusting(trust)
	address, down := sitetest.FreeAddress(t), sitetest.FreeAddress(t)

	early := connect(t, bus.Config{URL: address, Options: []nats.Option{trusting, nats.RetryOnFailedConnect(true)}})
	plain := start(t, t.TempDir(), address)
	sitetest.Eventually(t, "the early connection is up", early.Conn().IsConnected)
	listed := connect(t, bus.Config{URL: address + "," + down, Options: []nats.Option{trusting, nats.DontRandomize()}})
	for url, option := range map[string]nats.Option{"tls://" + address: trusting, address: nats.Secure(trust)} {
		if _, err := bus.Reach(url, option); !errors.Is(err, nats.ErrSecureConnWanted) {
			t.Errorf("%s demands TLS from a server without it: %v", url, err)
		}
	}

	plain.Stop()
	secure, err := natsd.Start(t.Context(), natsd.Config{
		Name: "test", Dir: t.TempDir(), Listen: address, Sync: natsd.SyncNever, Log: quiet(),
		TLS: &tls.Config{Certificates: https.TLS.Certificates},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(secure.Stop)
	inProcess, err := nats.Connect("", secure.InProcess())
	if err != nil {
		t.Fatal(err)
	}
	defer inProcess.Close()
	secureID := inProcess.ConnectedServerId()
	for _, b := range []*bus.Bus{early, listed} {
		sitetest.Eventually(t, "it has reconnected", func() bool {
			return b.Conn().ConnectedServerId() == secureID
		})
		if _, err := b.Conn().TLSConnectionState(); err != nil { // it reads the status without a lock, so not during a reconnect
			t.Error(err)
		}
	}
	if _, err := bus.Reach(address, keys.Trusting(&tls.Config{RootCAs: x509.NewCertPool()})); !errors.Is(err, nats.ErrTLS) {
		t.Errorf("with another authority: %v", err)
	}
}
