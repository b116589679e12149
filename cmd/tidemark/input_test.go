package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
)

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

// TestSecretsAreReadHoweverTheyWereSaved goes over every file that a person writes or saves.
func TestSecretsAreReadHoweverTheyWereSaved(t *testing.T) {
	key, err := keys.New()
	if err != nil {
		t.Fatal(err)
	}
	seed, err := key.Seed()
	if err != nil {
		t.Fatal(err)
	}
	const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwMfKQ9r8GKYo="
	readers := map[string]struct {
		text string
		read func(file string) error
	}{
		"token":       {"tidemark-token", func(file string) error { return wanted(readToken(&cli{}, file))("tidemark-token") }},
		"HTTP token":  {"0123456789abcdef", func(file string) error { return wanted(readHTTPToken(file))("0123456789abcdef") }},
		"key":         {seed, func(file string) error { _, err := keys.Load(file); return err }},
		"credentials": {seed, func(file string) error { _, err := keys.Credentials(file); return err }},
		"secret":      {secret, func(file string) error { return (&webhookFlags{secretFile: file}).readSecrets() }},
		"users":       {"journal " + key.Public(), func(file string) error { _, err := listedUsers(&cli{}, "east", file); return err }},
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
	if _, err := readToken(&cli{Console: Console{In: bytes.NewBufferString("one\ntwo\n")}}, "-"); fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), "standard input: it has 2 lines") {
		t.Errorf("two lines: %v", err)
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
