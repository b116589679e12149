package hypervisor

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// fakeSSH makes a script the ssh program, and returns its path.
func fakeSSH(t *testing.T, script string) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "ssh")
	if err := os.WriteFile(program, []byte("#!/bin/sh\n"+script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", filepath.Dir(program)+":"+os.Getenv("PATH"))
	return program
}

func TestSSHGetsTheURIAndExplainsItsFailure(t *testing.T) {
	fakeSSH(t, `printf '%s|' "$@" >&2; exit 255`)
	for uri, want := range map[string]string{
		"qemu+ssh://root@[::1]:0/system?keyfile=/a%20b": "|-l|root|-p|0|-i|/a b|--|::1|virt-ssh-helper qemu:///system|",
		"qemu+ssh://localhost:0/system?socket=/a%20$b":  "|--|localhost|nc -U '/a $b'|",
	} {
		if _, err := Connect(t.Context(), uri); !errors.Is(err, ErrUnreachable) || !strings.Contains(err.Error(), want) {
			t.Errorf("want %s: %v", want, err)
		}
	}
}

func TestSSHToASilentHostIsEnded(t *testing.T) {
	fifo := fakeSSH(t, `exec sleep 3600 >"$0.fifo"`) + ".fifo"
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	connected := begin(func() (*Conn, error) { return Connect(ctx, "qemu+ssh://localhost:0/system") })
	alive, err := os.Open(fifo)
	if err != nil {
		t.Fatal(err)
	}
	defer alive.Close()
	cancel()
	if _, err := io.ReadAll(alive); err != nil || (<-connected).err == nil {
		t.Errorf("connected, or %v", err)
	}
}
