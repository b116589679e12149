package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
)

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

func TestNATSURLFromAFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "url")
	if err := os.WriteFile(file, []byte("nats://ann:s3cret@127.0.0.1:1\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var messages strings.Builder
	code := runCommand(t.Context(), []string{"status", "--nats-url", "@" + file}, nil, &messages, &messages)
	if said := messages.String(); code != 6 || !strings.Contains(said, "nats://ann:xxxxx@127.0.0.1:1") {
		t.Errorf("exit code %d: %s", code, said)
	}
}
