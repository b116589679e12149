package harness

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/auth/invite"
	"tidemark/internal/auth/keys"
	"tidemark/internal/proto/api"
)

// Invited is the bearer of an access token.
type Invited struct {
	invite.Token
	Key *keys.Key
	// Commands runs commands with nothing but the token's content.
	Commands *Site
}

// GuardedSite is a site that admits only known users, over TLS.
func GuardedSite(t *testing.T, name, cert, key string) *Site {
	t.Helper()
	s := NewSite(t, name, "--auth", "--nats-tls-cert", cert, "--nats-tls-key", key, "--nats-ca", cert, "--log-level", "debug")
	s.CA = cert
	s.Creds = filepath.Join(s.Data(), "operator.nk")
	s.Start()
	return s
}

// Certify writes a certificate for 127.0.0.1 and more addresses that signs itself, and its key.
func Certify(t *testing.T, more ...net.IP) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), IPAddresses: append(more, net.IPv4(127, 0, 0, 1)), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write := func(name, kind string, der []byte) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	return write("cert.pem", "CERTIFICATE", der), write("key.pem", "PRIVATE KEY", secret)
}

// RefusedAll demands that a user gets no answer to any of some requests, and may not publish
// into a stream.
func RefusedAll(t *testing.T, nc *nats.Conn, subjects ...string) {
	t.Helper()
	for _, subject := range subjects {
		sub, err := nc.SubscribeSync(nc.NewInbox())
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(nc.PublishRequest(subject, sub.Subject, []byte("{}")), nc.Flush()); err != nil {
			t.Fatal(err)
		}
		if m, err := sub.NextMsg(100 * time.Millisecond); err == nil && m.Header.Get("Status") != "503" {
			t.Errorf("%s is answered: %s", subject, m.Data)
		}
		if err := nc.LastError(); !errors.Is(err, nats.ErrPermissionViolation) || !strings.Contains(err.Error(), subject) {
			t.Errorf("%s is not refused: %v", subject, err)
		}
	}
}

func DirectoryID(s *Site, name string) events.DirectoryID {
	s.T.Helper()
	return Query[api.Directory](s, "dir", "info", name).ID
}

func (s *Site) Invite(t *testing.T, role string, flags ...string) Invited {
	t.Helper()
	dir := t.TempDir()
	file := filepath.Join(dir, "token")
	s.Must(append([]string{"access", "invite", role, "--out", file}, flags...)...)
	text, err := os.ReadFile(file)
	if info, statErr := os.Stat(file); errors.Join(err, statErr) != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("the token's file: %v, %v, %v", info, err, statErr)
	}
	token, err := invite.Parse(string(text))
	if err != nil {
		t.Fatal(err)
	}
	in := Invited{Token: token, Commands: &Site{T: t, Name: token.Name}}
	_, in.Commands.NATS, _ = strings.Cut(token.URL(), "://")
	if in.Key, err = token.Key(); err != nil {
		t.Fatal(err)
	}
	save := func(name, text string) string {
		if text == "" {
			return ""
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(dir, name)
	}
	in.Commands.Creds, in.Commands.CA = save("key.nk", string(token.Seed)), save("ca.pem", token.Authority)
	return in
}

// Connect connects to one node, once.
func (in Invited) Connect(t *testing.T, node *Site) (*nats.Conn, error) {
	t.Helper()
	options := append(in.Key.Options(), nats.NoReconnect(), nats.IgnoreDiscoveredServers(), nats.Timeout(WaitTimeout))
	if in.Commands.CA != "" {
		options = append(options, nats.RootCAs(in.Commands.CA))
	}
	nc, err := nats.Connect(node.URL(), options...)
	t.Cleanup(nc.Close)
	return nc, err
}

// ListenAt gives a site --listen from its next start on, at 127.0.0.N. Its commands go on without a key's flag.
func (s *Site) ListenAt(n int) *Site {
	if runtime.GOOS != "linux" {
		s.T.Skip("SKIPPED: only Linux has all of 127.0.0.0/8, and abstract sockets")
	}
	s.Flags = append(slices.Clip(s.Flags), "--listen", fmt.Sprint("127.0.0.", n))
	return s
}

// PublicURL is where other hosts reach a site that has --listen.
func (s *Site) PublicURL() string {
	_, port, _ := net.SplitHostPort(s.NATS)
	return "tls://" + net.JoinHostPort(s.Flags[slices.Index(s.Flags, "--listen")+1], port)
}

// Stored returns a file of the data folder.
func (s *Site) Stored(name string) string {
	s.T.Helper()
	text, err := os.ReadFile(filepath.Join(s.Data(), name))
	if err != nil {
		s.T.Fatal(err)
	}
	return string(text)
}

// NewClusterWithSecret is NewCluster with a secret, which --listen needs.
func NewClusterWithSecret(t *testing.T) (c *Cluster, secretFlags []string) {
	t.Helper()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("secret", 8)), 0o600); err != nil {
		t.Fatal(err)
	}
	secretFlags = []string{"--cluster-secret-file", secret}
	return NewCluster(t, "east", secretFlags...), secretFlags
}

// SharedKey returns the site key, with which a site logs in at a peer until they have switched to pairing keys.
func (s *Site) SharedKey() *keys.Key { return s.KeyFile("site.nk") }

func (s *Site) KeyFile(name string) *keys.Key {
	s.T.Helper()
	key, err := keys.Load(filepath.Join(s.Data(), name))
	if err != nil {
		s.T.Fatal(err)
	}
	return key
}

// KeyAt returns the site's pairing key for a peer of the pool vms.
func (s *Site) KeyAt(peer *Site) *keys.Key { return PairingKey(s.T, s.SharedKey(), s, peer) }

func PairingKey(t testing.TB, siteKey *keys.Key, of, at *Site) *keys.Key {
	t.Helper()
	all := Query[[]api.Peer](of, "mirror", "peer", "list", "vms")
	i := slices.IndexFunc(all, func(p api.Peer) bool { return p.Site == at.Name })
	if i < 0 {
		t.Fatalf("%s is no peer of %s: %+v", at.Name, of.Name, all)
	}
	key, err := siteKey.Pairing(all[i].Peer)
	if err != nil {
		t.Fatal(err)
	}
	return key
}
