package natsd

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/harness/sitetest/tier"
)

// filling says when a disk fills up.
type filling struct {
	auth   bool
	stored int   // messages before that
	purged bool  // those messages
	free   int64 // bytes that are left for the next one
}

func TestFrozenStreamStoresAgainWhenTheDiskHasRoom(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, c := range map[string]filling{
		"open":                       {stored: 1, free: 200 << 10},
		"with users":                 {auth: true, stored: 1, free: 200 << 10},
		"at the first message":       {},
		"within the first message":   {free: 200 << 10},
		"at the start of a new file": {stored: 31},
		"after a purge":              {stored: 2, purged: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := config(t.TempDir())
			cfg.Auth = c.auth
			if err := syscall.Mount("tmpfs", cfg.Dir, "tmpfs", 0, "mode=0700,size=32m"); err != nil {
				t.Skipf("SKIPPED: no small file system can be mounted here: %v", err)
			}
			t.Cleanup(func() { _ = syscall.Unmount(cfg.Dir, syscall.MNT_DETACH) }) // else removing the folder fails
			freezeAndThaw(t, start(t, cfg), c)
		})
	}
}

func freezeAndThaw(t *testing.T, s *Server, at filling) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	until := func(what string, done func() bool) {
		t.Helper()
		for tick := time.Tick(10 * time.Millisecond); !done(); <-tick {
			if ctx.Err() != nil {
				t.Fatalf("never: %s", what)
			}
		}
	}
	c, url, data := connect(t, s), s.URL(), bytes.Repeat([]byte("data"), 64<<10)
	for range at.stored {
		if _, err := c.js.Publish(ctx, testSubject, data); err != nil {
			t.Fatal(err)
		}
	}
	first := uint64(1)
	if at.purged {
		if err := c.stream.Purge(ctx); err != nil {
			t.Fatal(err)
		}
		first += uint64(at.stored)
	}
	hog := filepath.Join(s.cfg.Dir, "hog")
	if err := os.WriteFile(hog, make([]byte, 32<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("fill the disk: %v", err)
	}
	filled, err := os.Stat(hog)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Truncate(hog, filled.Size()-at.free), c.nc.PublishMsg(&nats.Msg{Subject: testSubject, Data: data})); err != nil {
		t.Fatal(err)
	}
	until("the stream freezes", func() bool { return s.Healthy() != nil })

	if err := os.Remove(hog); err != nil {
		t.Fatal(err)
	}
	until("the server is healthy", func() bool { return s.Healthy() == nil })
	nc, err := nats.Connect(url, s.InProcess(), patient())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, _ := jetstream.New(nc) // it fails only for options
	ack, err := js.Publish(ctx, testSubject, data)
	if err = errors.Join(err, s.Sync(ctx, testStream)); err != nil || s.URL() != url {
		t.Fatalf("at %s, formerly %s: %v", s.URL(), url, err)
	}
	stream, err := js.Stream(ctx, testStream)
	for sequence := first; err == nil && sequence <= ack.Sequence; sequence++ {
		var m *jetstream.RawStreamMsg
		if m, err = stream.GetMsg(ctx, sequence); err == nil && !bytes.Equal(m.Data, data) {
			t.Errorf("message %d has changed", sequence)
		}
	}
	if err != nil {
		t.Error(err)
	}
}
