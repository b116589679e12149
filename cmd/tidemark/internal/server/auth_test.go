package server

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
)

func guardConfig(listen string) Config {
	return Config{
		data: "d", services: AllServices(), durability: durabilitySync, journalBytesMax: defaultJournalBytes, natsListen: listen,
	}
}

// NATS requires keys on loopback only with --auth, and beyond loopback with TLS. Clear text beyond loopback needs
// --insecure.
func TestWhenNATSRequiresKeys(t *testing.T) {
	tls := tlsFlags{listener: "nats", cert: "c", key: "k"}
	for _, c := range []struct {
		name                         string
		listen                       string
		auth, tls, insecure, outside bool
		refused, asked               bool
	}{
		{name: "loopback", listen: "127.0.0.1:4222"},
		{name: "loopback with --auth", listen: "127.0.0.1:4222", auth: true, asked: true},
		{name: "loopback with TLS", listen: "localhost:4222", tls: true},
		{name: "beyond", listen: "0.0.0.0:4222", refused: true},
		{name: "beyond with --auth: what is written would cross the wire in clear text", listen: "10.0.0.1:4222", auth: true, refused: true, asked: true},
		{name: "beyond with TLS", listen: "10.0.0.1:4222", tls: true, asked: true},
		{name: "beyond, insecure", listen: "10.0.0.1:4222", insecure: true},
		{name: "beyond with --auth, insecure", listen: "10.0.0.1:4222", auth: true, insecure: true, asked: true},
		{name: "a server that is not ours", listen: "10.0.0.1:4222", outside: true},
	} {
		cfg := guardConfig(c.listen)
		cfg.auth.required, cfg.admission.insecure = c.auth, c.insecure
		if c.tls {
			cfg.auth.natsTLS = tls
		}
		if c.outside {
			cfg.NATSURL = "nats://elsewhere:4222"
		}
		if err := cfg.checkAddresses(); (err != nil) != c.refused {
			t.Errorf("%s: %v", c.name, err)
		} else if c.refused && (fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), "--nats-tls-cert")) {
			t.Errorf("%s: %v", c.name, err)
		}
		if cfg.requiresAuth() != c.asked {
			t.Errorf("%s: users are demanded: %v", c.name, !c.asked)
		}
	}
}

func TestHTTPBeyondLoopback(t *testing.T) {
	for what, change := range map[string]func(*authFlags){
		"nothing": func(*authFlags) {},
		"TLS":     func(g *authFlags) { g.httpTLS = tlsFlags{listener: "http", cert: "c", key: "k"} },
		"a token": func(g *authFlags) { g.httpToken = "f" },
	} {
		cfg := guardConfig(defaultNATSListen)
		cfg.http = "0.0.0.0:8080"
		change(&cfg.auth)
		if err := cfg.checkAddresses(); (err != nil) != (what == "nothing") {
			t.Errorf("with %s: %v", what, err)
		}
	}
}

func TestGuardFiles(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	if token, err := readHTTPToken(write("token", " 0123456789abcdef\n")); err != nil || token != "0123456789abcdef" {
		t.Errorf("%q, %v", token, err)
	}
	for what, file := range map[string]string{
		"short": write("short", "0123"), "two words": write("words", "0123456789abcdef 0123456789abcdef"), "missing": filepath.Join(dir, "missing"),
		"long": write("long", strings.Repeat("0", 2048)),
	} {
		if _, err := readHTTPToken(file); fault.CodeOf(err) != fault.Usage {
			t.Errorf("%s: %v", what, err)
		}
	}
	cfg := guardConfig("127.0.0.1:4222")
	cfg.data, cfg.auth.required = dir, true
	first, err := openCredentials(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	again, err := openCredentials(&cfg)
	if err != nil || again.dialer.Public() != first.dialer.Public() || len(again.own) != 8 {
		t.Errorf("the keys are others after a restart: %v", err)
	}
	for name, key := range again.own {
		if key.Public() != first.own[name].Public() {
			t.Errorf("%s has another key after a restart", name)
		}
	}
	cfg.auth.siteKey = filepath.Join(dir, "site.nk")
	if same, err := openCredentials(&cfg); err != nil || same.dialer.Public() != first.dialer.Public() {
		t.Errorf("--site-key: %v", err)
	}
	cfg.auth.siteKey = write("bad.nk", "SUnothing")
	if _, err := openCredentials(&cfg); fault.CodeOf(err) != fault.Usage || strings.Contains(err.Error(), "SUnothing") {
		t.Errorf("a key file without a key: %v", err)
	}
	cfg.auth.siteKey = filepath.Join(dir, "missing.nk")
	if _, err := openCredentials(&cfg); fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), "access key") {
		t.Errorf("a missing key file: %v", err)
	}
}

// TestCredentialFiles: a bare seed and a NATS .creds file are both credentials.
func TestCredentialFiles(t *testing.T) {
	key, err := keys.New()
	if err != nil {
		t.Fatal(err)
	}
	seed, err := key.Seed()
	if err != nil {
		t.Fatal(err)
	}
	const jwt = "-----BEGIN NATS USER JWT-----\neyJ0eXAi.x.y\n------END NATS USER JWT------\n\n"
	for what, c := range map[string]struct {
		text    string
		options int
	}{
		"a bare seed":  {seed + "\n", 2},
		"a .creds":     {jwt + "-----BEGIN USER NKEY SEED-----\n" + seed + "\n------END USER NKEY SEED------\n", 2},
		"nothing":      {"", 0},
		"another text": {"SUnothing", 0},
	} {
		file := filepath.Join(t.TempDir(), "creds")
		if err := os.WriteFile(file, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		options, err := keys.Credentials(file)
		if len(options) != c.options || (err != nil) != (c.options == 0) {
			t.Errorf("%s: %d options, %v", what, len(options), err)
		}
	}
}

func TestDefaultGuestbookGivesWay(t *testing.T) {
	data, book := filepath.Join(t.TempDir(), "east"), filepath.Join(t.TempDir(), "guests")
	check := func(why, flag, want string) {
		t.Helper()
		cfg := &Config{data: data}
		cfg.auth.guestbook = flag
		if got, err := cfg.guestbookFile(); got != want || err != nil {
			t.Errorf("%s: %s, %v", why, got, err)
		}
	}
	t.Setenv(defaultGuestbook, filepath.Join(book, "guests"))
	check("its folder is missing", "", data+".guests")
	t.Setenv(defaultGuestbook, book)
	check("the flag is given", "/etc/guests", "/etc/guests")
	if err := os.WriteFile(data+".guests", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	check("there is one beside the data folder", "", data+".guests")
}

// writeIdentity writes a certificate that signs itself, and its key.
func writeIdentity(t *testing.T) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{"localhost"}, NotAfter: time.Now().Add(time.Hour), IsCA: true,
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
	return write("cert", "CERTIFICATE", der), write("key", "PRIVATE KEY", secret)
}

func TestTLSFlags(t *testing.T) {
	cert, key := writeIdentity(t)
	for _, c := range []struct {
		flags tlsFlags
		auth  tls.ClientAuthType
		fails bool
	}{
		{flags: tlsFlags{"nbd", cert, key, ""}, auth: tls.NoClientCert},
		{flags: tlsFlags{"nbd", cert, key, cert}, auth: tls.RequireAndVerifyClientCert},
		{flags: tlsFlags{"nbd", cert, key, key}, fails: true}, // a key is no authority
		{flags: tlsFlags{"nbd", cert, key, cert + ".missing"}, fails: true},
		{flags: tlsFlags{"nbd", key, cert, ""}, fails: true},
	} {
		shown, err := c.flags.open()
		if (err != nil) != c.fails {
			t.Errorf("%+v: %v", c.flags, err)
			continue
		}
		if config := shown.Config(); err == nil && (config.ClientAuth != c.auth || len(config.Certificates) != 1) {
			t.Errorf("%+v: client authentication %v", c.flags, config.ClientAuth)
		}
	}
	if shown, err := (&tlsFlags{}).open(); shown.Config() != nil || err != nil {
		t.Errorf("without flags: %v, %v", shown, err)
	}
}

// TestClientCertificatesOpenAnNBDAddress: it is what strangers could reach that needs protection.
func TestClientCertificatesOpenAnNBDAddress(t *testing.T) {
	cfg := Config{
		data: "d", services: AllServices(), durability: durabilitySync, journalBytesMax: defaultJournalBytes,
		natsListen: defaultNATSListen, nbd: []string{"0.0.0.0:10809"},
	}
	if err := cfg.checkAddresses(); err == nil {
		t.Error("without TLS it is allowed")
	}
	cfg.nbdTLS = tlsFlags{cert: "c", key: "k"}
	if err := cfg.checkAddresses(); err == nil {
		t.Error("without client certificates it is allowed")
	}
	cfg.nbdTLS.clientCA = "a"
	if err := cfg.checkAddresses(); err != nil {
		t.Error(err)
	}
}

// savedAs returns a text as people's programs save it.
func savedAs(t *testing.T, text string) map[string]string {
	t.Helper()
	wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text + "\r\n")
	if err != nil {
		t.Fatal(err)
	}
	return map[string]string{
		"as it is": text, "PowerShell's >": wide, "a byte-order mark": "\ufeff" + text + "\r\n",
		"CR alone": text + "\r", "spaces and empty lines": "\n" + text + "  \n\n",
	}
}

// TestServeSecretsAreReadHoweverTheyWereSaved goes over the secret files that an operator gives to serve.
func TestServeSecretsAreReadHoweverTheyWereSaved(t *testing.T) {
	const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwMfKQ9r8GKYo="
	readers := map[string]struct {
		text string
		read func(file string) error
	}{
		"HTTP token": {"0123456789abcdef", func(file string) error { return wanted(readHTTPToken(file))("0123456789abcdef") }},
		"secret":     {secret, func(file string) error { return (&webhookFlags{secretFile: file}).readSecrets() }},
	}
	for what, r := range readers {
		for how, text := range savedAs(t, r.text) {
			file := filepath.Join(t.TempDir(), "saved")
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := r.read(file); err != nil {
				t.Errorf("%s, %s: %v", what, how, err)
			}
		}
		for cause, text := range map[string]string{"it is empty": " \r\n", "not in UTF-8": r.text + "\xfc", "NUL": r.text[:3] + "\x00"} {
			file := filepath.Join(t.TempDir(), "bad")
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := r.read(file); err == nil || !strings.Contains(err.Error(), cause) || !strings.Contains(err.Error(), file) || strings.Contains(err.Error(), r.text) {
				t.Errorf("%s, %q: %v", what, cause, err)
			}
		}
	}
}

// wanted compares a text that was read with the one that was saved.
func wanted(got string, err error) func(want string) error {
	return func(want string) error {
		if err == nil && got != want {
			return fault.New(fault.Internal, "another text was read")
		}
		return err
	}
}
