package localsite

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/keys"
	"tidemark/internal/harness/freeport"
)

func announcement(t *testing.T) (Announcement, *keys.Key) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "operator.nk")
	key, err := keys.LoadOrCreate(file)
	if err != nil {
		t.Fatal(err)
	}
	authority, err := certificate.NewAuthority([]byte("east"), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return Announcement{Key: file, Trusted: authority.PEM(), ServerName: "east"}, key
}

func TestFind(t *testing.T) {
	a, key := announcement(t)
	address, err := freeport.Reserve(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	stop, err := Announce(t.Context(), address, func() Announcement { return a })
	if err != nil {
		t.Fatal(err)
	}
	for _, url := range []string{"nats://" + address, "nats://" + strings.Replace(address, "127.0.0.1", "localhost", 1)} {
		found, err := Find(t.Context(), url)
		var o nats.Options
		for _, option := range found {
			err = errors.Join(err, option(&o))
		}
		if err != nil || o.Nkey != key.Public() || !o.Secure || o.TLSConfig.ServerName != "east" {
			t.Errorf("%s: key %q, TLS %t, %v", url, o.Nkey, o.Secure, err)
		}
	}
	for _, url := range []string{"tls://" + address, "nats://user:word@" + address, "nats://" + address + ",nats://" + address, "%"} {
		if _, err := Find(t.Context(), url); !errors.Is(err, ErrNone) {
			t.Errorf("%s: %v", url, err)
		}
	}
	if _, err := Announce(t.Context(), address, nil); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("a second announcement: %v", err)
	}
	stop()
	if _, err := Find(t.Context(), "nats://"+address); !errors.Is(err, ErrNone) {
		t.Errorf("after the stop: %v", err)
	}
}

func TestKeyMustBeTheAnnouncers(t *testing.T) {
	a, _ := announcement(t)
	dir := t.TempDir()
	link, pipe := filepath.Join(dir, "link"), filepath.Join(dir, "pipe")
	if err := errors.Join(os.Symlink(a.Key, link), syscall.Mkfifo(pipe, 0o600)); err != nil {
		t.Fatal(err)
	}
	self := uint32(os.Geteuid())
	for _, c := range []struct {
		path      string
		announcer uint32
		used      bool
	}{{a.Key, self, true}, {a.Key, 0, true}, {a.Key, self + 1, false}, {link, self + 1, false}, {pipe, self, false}, {dir, self, false}} {
		if _, err := readKey(c.path, c.announcer); (err == nil) != c.used {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if _, err := readKey(filepath.Join(dir, "missing"), self); !errors.Is(err, fs.ErrNotExist) {
		t.Error(err)
	}
	a.Trusted = ""
	if _, err := a.options(self); err == nil {
		t.Error("the key is used although the server cannot be verified")
	}
}
