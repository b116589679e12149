package natsd

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/harness/sitetest/tier"
)

// store makes a stream with one message, or returns the message that it has.
func store(t *testing.T, s *Server, stream, text string) string {
	t.Helper()
	nc, err := nats.Connect("", s.InProcess(), patient())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	if text != "" {
		if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: stream, Subjects: []string{stream}}); err != nil {
			t.Fatal(err)
		}
		if _, err := js.Publish(t.Context(), stream, []byte(text)); err != nil {
			t.Fatal(err)
		}
		return text
	}
	of, err := js.Stream(t.Context(), stream)
	if err != nil {
		t.Fatal(err)
	}
	m, err := of.GetMsg(t.Context(), 1)
	if err != nil {
		t.Fatal(err)
	}
	return string(m.Data)
}

// A replacement that is cut short at any of its steps leaves the old stream, or the new one once
// it is settled; the others are untouched, and what was replaced is kept.
func TestReplaceIsCutShort(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	killed := errors.New("the process is dead")
	old, fresh := 0, 0
	for step, hit := 1, true; hit; step++ {
		cfg := Config{Name: "test", Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
		s, err := Alone(cfg)
		if err != nil {
			t.Fatal(err)
		}
		store(t, s, "A", "old")
		store(t, s, "B", "other")
		s.Stop()

		steps, building := 0, true
		hit = false
		dying := cfg
		dying.Fsync = func(file *os.File) error {
			if building {
				return file.Sync()
			}
			if steps++; steps >= step {
				hit = true
				return killed
			}
			return file.Sync()
		}
		err = Replace(t.Context(), dying, func(_ context.Context, s *Server) error {
			store(t, s, "A", "new")
			building = false
			return nil
		})
		if (err == nil) == hit {
			t.Fatalf("step %d: %v", step, err)
		}
		if err := Settle(cfg); err != nil {
			t.Fatalf("step %d: %v", step, err)
		}
		if s, err = Alone(cfg); err != nil {
			t.Fatal(err)
		}
		kept, _ := filepath.Glob(filepath.Join(cfg.Dir, quarantineFolder, "A-*", "msgs", "*.blk"))
		switch got := store(t, s, "A", ""); {
		case got == "old" && len(kept) == 0:
			old++
		case got == "new" && len(kept) == 1:
			fresh++
		default:
			t.Errorf("step %d: the stream holds %q, %q is kept", step, got, kept)
		}
		if got := store(t, s, "B", ""); got != "other" {
			t.Errorf("step %d: the other stream holds %q", step, got)
		}
		s.Stop()
		if _, err := os.Stat(filepath.Join(cfg.Dir, committedFolder)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("step %d: something is left to do: %v", step, err)
		}
	}
	if old == 0 || fresh < 2 {
		t.Errorf("the old stream stayed %d times, the new one came %d times", old, fresh)
	}
}
