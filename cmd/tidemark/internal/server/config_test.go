package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"tidemark/internal/base/fault"
)

func TestAdvertisedURL(t *testing.T) {
	for listening, want := range map[string]string{
		"nats://127.0.0.1:4222": "nats://127.0.0.1:4222",
		"nats://0.0.0.0:4222":   "nats://" + hostName() + ":4222",
		"nats://[::]:4222":      "nats://" + hostName() + ":4222",
	} {
		if got := (&Config{}).advertised(listening); got != want {
			t.Errorf("%s is advertised as %s, want %s", listening, got, want)
		}
	}
	if got := (&Config{advertise: "nats://nats.example.com"}).advertised("nats://0.0.0.0:1"); got != "nats://nats.example.com" {
		t.Errorf("--advertise is not heeded: %s", got)
	}
}

// Every flag that is said to need something is one of serve's, and with all of it, none is refused.
func TestNeedsNameFlags(t *testing.T) {
	flags := pflag.NewFlagSet("serve", pflag.ContinueOnError)
	new(Config).Register(flags)
	for _, n := range flagNeeds() {
		for _, name := range n.flags {
			found := false
			flags.VisitAll(func(f *pflag.Flag) { found = found || (flagNeed{flags: []string{name}}).matches(f.Name) })
			if !found {
				t.Errorf("serve has no flag --%s", name)
			}
		}
	}
}

// TestWebhooksFromFiles: a URL may be a secret, and a command line is none.
func TestWebhooksFromFiles(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string, mode os.FileMode) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
		return file
	}
	secret := write("secret", "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwMfKQ9r8GKYo=\n", 0o600)
	hooks := write("hooks", "\ufeffhttps://one.example/s3cret\r\nhttps://two.example/s3cret\r\n", 0o600)
	w := webhookFlags{urls: []string{"https://three.example/", "@" + hooks}, secretFile: secret}
	w.config.GiveUp = 1
	if err := w.check(); err != nil {
		t.Fatal(err)
	}
	var hosts []string
	for _, e := range w.config.Endpoints {
		hosts = append(hosts, e.Host)
	}
	if got := strings.Join(hosts, " "); got != "three.example one.example two.example" {
		t.Errorf("the webhooks are at %s", got)
	}
	for cause, given := range map[string]string{
		"no such file": "@" + dir + "/missing", "chmod 600": "@" + write("open", "https://one.example/s3cret", 0o644),
		"it is empty": "@" + write("empty", "", 0o600), "is not encrypted": "@" + write("http", "http://one.example/s3cret", 0o600),
	} {
		bad := webhookFlags{urls: []string{given}, secretFile: secret}
		if err := bad.check(); fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), cause) || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%s: %v", cause, err)
		}
	}
}
