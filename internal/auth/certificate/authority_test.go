package certificate

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var founded = time.Date(2027, 3, 4, 5, 6, 7, 0, time.UTC)

func authorityOf(t *testing.T, secret string, now time.Time, known ...string) *Authority {
	t.Helper()
	a, err := NewAuthority([]byte(secret), now, known...)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func leafOf(t *testing.T, a *Authority, now time.Time) *Certificate {
	t.Helper()
	c, err := Issue("nats", a, []string{"east.example.", "10.0.0.1", "fd00::1"}, now)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// handshake connects to a listener as a client that trusts one authority.
func handshake(t *testing.T, listener *tls.Config, authority, host string, now time.Time) error {
	t.Helper()
	config, err := Only(authority)
	if err != nil {
		t.Fatal(err)
	}
	config.ServerName, config.Time = host, func() time.Time { return now }
	l, err := tls.Listen("tcp", "127.0.0.1:0", listener)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = conn.Read(make([]byte, 1)) // the client reports the result
			conn.Close()
		}
	}()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	return tls.Client(conn, config).HandshakeContext(t.Context())
}

func TestAuthorityFollowsFromItsSecret(t *testing.T) {
	first := authorityOf(t, "east", founded)
	if end := first.certificate.NotAfter; end.Before(founded.AddDate(30, 0, 0)) || end.After(founded.AddDate(30, 0, 1)) {
		t.Errorf("it is valid until %s", end)
	}
	// Every version must derive the same key, which the name is a hash of.
	if got := fmt.Sprintf("%v %#v", first, first); got != "site 05f20800bddf50f8 site 05f20800bddf50f8" {
		t.Errorf("it is printed as %q", got)
	}
	later, west := founded.AddDate(5, 0, 0), authorityOf(t, "west", founded)
	if kept := authorityOf(t, "east", later, "damaged", west.PEM(), first.PEM()); kept.PEM() != first.PEM() {
		t.Error("a known certificate is not kept")
	}
	if next := authorityOf(t, "east", founded.AddDate(31, 0, 0), first.PEM()); next.PEM() == first.PEM() {
		t.Error("an expired certificate is kept")
	}
	listener := leafOf(t, authorityOf(t, "east", later), later).Config() // a node that has only the secret
	for host, valid := range map[string]bool{"east.example": true, "10.0.0.1": true, "fd00::1": true, "west.example": false} {
		if err := handshake(t, listener, first.PEM(), host, later); (err == nil) != valid {
			t.Errorf("as %s: %v", host, err)
		}
	}
	if handshake(t, listener, west.PEM(), "east.example", later) == nil {
		t.Error("another site's authority verifies it")
	}
}

func TestLeafIsRenewedWithoutAWarning(t *testing.T) {
	a := authorityOf(t, "east", founded)
	c := leafOf(t, a, founded)
	listener := c.Config()
	var said bytes.Buffer
	r := &reloader{Certificate: c, log: slog.New(slog.NewTextHandler(&said, nil))}
	now := founded
	for range 365 {
		if now = now.Add(testDay); !now.Before(c.Validity().Due()) { // as the alert does
			t.Fatalf("on %s it is due", now)
		}
		r.check(now)
	}
	if n := strings.Count(said.String(), "was renewed"); n != 12 || n != strings.Count(said.String(), "\n") {
		t.Errorf("the log of a year:\n%s", &said)
	}
	for _, jumped := range []time.Time{now, now.AddDate(20, 0, 0), founded} {
		r.check(jumped)
		if err := handshake(t, listener, a.PEM(), "east.example", jumped); err != nil {
			t.Errorf("on %s: %v", jumped, err)
		}
	}
	if strings.Contains(said.String(), "reason") {
		t.Error(&said)
	}
	r.check(founded.AddDate(30, 0, -80))
	if r.check(founded.AddDate(30, 0, -7)); !strings.Contains(said.String(), "it expires on 2057-03-05") {
		t.Errorf("the end of the authority is not announced:\n%s", &said)
	}
}

func TestOnlyTakesOneAuthority(t *testing.T) {
	a := authorityOf(t, "east", founded)
	leaf := encode(leafOf(t, a, founded).current.Load().config.Certificates[0].Leaf)
	for _, bad := range []string{"", "text", leaf, a.PEM() + a.PEM(), a.PEM()[:200], strings.Repeat("\n", authorityBytesMax) + a.PEM()} {
		if _, err := Only(bad); err == nil {
			t.Errorf("%.80q is accepted", bad)
		}
	}
}

func TestBeside(t *testing.T) {
	dir := t.TempDir()
	key := filepath.Join(dir, "operator.nk")
	if trust, err := Beside(key); trust != nil || err != nil {
		t.Errorf("without the file: %v, %v", trust, err)
	}
	saved := "\ufeff" + strings.ReplaceAll(authorityOf(t, "east", founded).PEM(), "\n", "\r\n")
	for text, valid := range map[string]bool{saved: true, "": false} {
		if err := os.WriteFile(filepath.Join(dir, AuthorityFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if trust, err := Beside(key); (trust != nil) != valid || (err == nil) != valid {
			t.Errorf("%.30q: %v", text, err)
		}
	}
}
