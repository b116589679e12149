package certificate

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const testDay = 24 * time.Hour

func TestValidity(t *testing.T) {
	from := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	long, short := Validity{from, from.Add(365 * testDay)}, Validity{from, from.Add(6 * testDay)}
	for _, c := range []struct {
		validity Validity
		after    time.Duration
		problem  string
		refused  bool
	}{
		{long, 0, "", false},
		{long, 334 * testDay, "", false},
		{long, 335 * testDay, "it expires on 2027-01-01", false},
		{long, 365 * testDay, "it expired on 2027-01-01", true},
		{long, -testDay, "it is not valid before 2026-01-01T00:00:00Z: is this host's clock right?", true},
		{short, 3 * testDay, "", false},
		{short, 4 * testDay, "it expires on 2026-01-07", false},
	} {
		if problem, refused := c.validity.Problem(from.Add(c.after)); problem != c.problem || refused != c.refused {
			t.Errorf("after %s of %v: %q, refused %t", c.after, c.validity, problem, refused)
		}
	}
}

// issue writes a certificate with a serial number, and its key.
func issue(t *testing.T, files Files, serial int64, validity Validity) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(serial), NotBefore: validity.From, NotAfter: validity.Until}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	for file, block := range map[string]*pem.Block{files.Certificate: {Type: "CERTIFICATE", Bytes: der}, files.Key: {Type: "PRIVATE KEY", Bytes: secret}} {
		text := "\ufeff" + strings.ReplaceAll(string(pem.EncodeToMemory(block)), "\n", "\r\n") // as an editor may save it
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// shown returns the serial number of what a client is shown.
func shown(t *testing.T, config *tls.Config) int64 {
	t.Helper()
	here, there := net.Pipe()
	defer here.Close()
	server := tls.Server(there, config)
	defer there.Close()
	go func() { _ = server.HandshakeContext(t.Context()) }() // the client validates it
	client := tls.Client(here, &tls.Config{InsecureSkipVerify: true})
	if err := client.HandshakeContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return client.ConnectionState().PeerCertificates[0].SerialNumber.Int64()
}

// TestRenewal: a client that connects after the files were replaced gets the new certificate, and unusable files
// replace nothing.
func TestRenewal(t *testing.T) {
	dir := t.TempDir()
	files := Files{Certificate: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
	now := time.Now()
	issue(t, files, 1, Validity{now.Add(-2 * time.Hour), now.Add(-time.Hour)})
	c, err := Open("nats", files)
	if err != nil {
		t.Fatal(err)
	}
	var said bytes.Buffer
	k := &reloader{Certificate: c, log: slog.New(slog.NewTextHandler(&said, nil))}
	expect := func(serial int64, words string) {
		t.Helper()
		if got := shown(t, c.Config()); got != serial {
			t.Errorf("clients are shown certificate %d, want %d", got, serial)
		}
		if words == "" && said.Len() > 0 || !strings.Contains(said.String(), words) {
			t.Errorf("the log says %q, want %q", said.String(), words)
		}
		said.Reset()
	}
	config := c.Config()
	k.check(now)
	expect(1, "clients refuse the certificate")
	k.check(now.Add(time.Hour))
	expect(1, "") // it was said today
	issue(t, files, 2, Validity{now, now.Add(365 * testDay)})
	k.check(now)
	expect(2, "was renewed")
	if got := shown(t, config); got != 2 {
		t.Errorf("a listener from before shows certificate %d", got)
	}
	if err := os.WriteFile(files.Key, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	k.check(now)
	expect(2, "") // it may be in the middle of a replacement
	k.check(now)
	expect(2, "cannot be used")
	k.check(now)
	expect(2, "")
	k.check(now.Add(340 * testDay))
	expect(2, "is to be renewed")
}
