package gateway

import (
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

func TestEachChangeOfASitesStateIsLoggedOnce(t *testing.T) {
	var log strings.Builder
	s := &site{URL: "nats://u:secret@127.0.0.1:1", logger: slog.New(slog.NewTextHandler(&log, nil)), changed: new(wait.Signal)}
	now, untrusted := time.Now(), fmt.Errorf("%w: %w", nats.ErrTLS, &tls.CertificateVerificationError{Err: errors.New("expired")})
	for i, step := range []struct {
		after time.Duration
		err   error
		state SiteState
		says  string
	}{
		{0, nil, Connected, ""},
		{0, nats.ErrNoServers, Unreachable, "cannot be reached"},
		{0, nats.ErrNoServers, Unreachable, ""},
		{0, nats.ErrAuthorization, KeyRefused, "tidemark access invite gateway"},
		{time.Second, nats.ErrNoServers, KeyRefused, ""}, // another node of the site is dead
		{0, nats.ErrAuthRevoked, KeyRefused, ""},
		{refusalTimeout, nats.ErrNoServers, Unreachable, "cannot be reached"},
		{0, untrusted, CertificateRefused, "--nats-ca"},
		{0, nil, Connected, "is connected"},
	} {
		log.Reset()
		now = now.Add(step.after)
		s.record(step.err, now)
		state, _ := s.status()
		if got := log.String(); state != step.state || !strings.Contains(got, step.says) || step.says == "" && got != "" || strings.Contains(got, "secret") {
			t.Errorf("step %d: %s, and the log %q", i, state, got)
		}
	}
}

func TestSiteRecoversFromEachRefusal(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	ok := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	https := httptest.NewTLSServer(nil) // for its certificate
	https.Close()
	dir, log := t.TempDir(), slog.New(slog.NewTextHandler(sitetest.NewLog(t, "gateway"), nil))
	creds, ca := filepath.Join(dir, "key.nk"), filepath.Join(dir, "ca.pem")
	key, err := keys.LoadOrCreate(creds)
	ok(err, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: https.Certificate().Raw}), 0o600))
	address := sitetest.FreeAddress(t)
	c, err := Open(Config{Data: dir, Log: log, Sites: []Site{{URL: "tls://" + address, Creds: creds, CA: ca}}})
	ok(err)
	defer c.Close(t.Context())
	await := func(state SiteState) {
		t.Helper()
		sitetest.Eventually(t, "the site is "+string(state), func() bool { return c.Sites()[0].State == state })
	}
	cfg := natsd.Config{Name: "west", Dir: t.TempDir(), Listen: address, Sync: natsd.SyncNever, Log: log, Auth: true, TLS: &tls.Config{Certificates: https.TLS.Certificates}}
	server, err := natsd.Start(t.Context(), cfg)
	ok(err)
	defer func() { server.Stop() }()
	admit := func(key *keys.Key) { ok(server.SetUsers([]grants.User{grants.Gateway("west").User(key.Public())})) }

	await(KeyRefused)
	admit(key)
	await(Connected)
	ok(server.SetUsers(nil))
	await(KeyRefused)
	admit(key)
	await(Connected)

	// The key is revoked, and the operator replaces its file.
	next, err := keys.LoadOrCreate(creds + ".next")
	ok(err)
	admit(next)
	await(KeyRefused)
	ok(os.Rename(creds+".next", creds))
	await(Connected)

	server.Stop()
	await(Unreachable)
	cfg.TLS = nil
	server, err = natsd.Start(t.Context(), cfg)
	ok(err)
	await(CertificateRefused)
}

// One --nats-ca applies to all sites of a gateway, and to all peers of a site. Some of those may have no TLS.
func TestAuthorityDoesNotDemandTLS(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	https := httptest.NewTLSServer(nil) // for its certificate
	https.Close()
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: https.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.NewTextHandler(sitetest.NewLog(t, "gateway"), nil))
	for name, serverTLS := range map[string]*tls.Config{"without TLS": nil, "with TLS": {Certificates: https.TLS.Certificates}} {
		address := sitetest.FreeAddress(t)
		server, err := natsd.Start(t.Context(), natsd.Config{Name: "west", Dir: t.TempDir(), Listen: address, Sync: natsd.SyncNever, Log: log, TLS: serverTLS})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(server.Stop)
		b, err := bus.Connect(bus.Config{URL: "nats://" + address, CA: ca, Log: log})
		if err != nil {
			t.Fatalf("a server %s: %v", name, err)
		}
		b.Conn().Close()
	}
}
