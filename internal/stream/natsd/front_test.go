package natsd

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/frontlog/ring"
	"tidemark/internal/stream/natsd/jsfile"
)

// flushedInRing returns a store whose ring has messages 1 to 6 of a journal, which has the first two, and no room.
func flushedInRing(t *testing.T) (dir string, number uint64, messages [][]byte) {
	t.Helper()
	dir = t.TempDir()
	s, err := Start(t.Context(), config(dir))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop()
	c := connect(t, s)
	r, err := s.Rings().Make(testStream, c.stream.CachedInfo().Created)
	if err != nil {
		t.Fatal(err)
	}
	var end events.Mark
	for sequence := uint64(1); sequence <= 6; sequence++ {
		batch := events.NewBatchBuilder(nil)
		batch.Append(events.Entry{Event: events.Flushed{}})
		f := ring.Frame{Sequence: sequence, Subject: testSubject}
		f.Message, end = batch.Seal(1, end, 0, 1)
		if messages, err = append(messages, f.Message), errors.Join(err, r.Put(f)); err == nil && sequence <= 2 {
			_, err = c.js.Publish(t.Context(), f.Subject, f.Message)
		}
	}
	info, infoErr := c.stream.Info(t.Context())
	if err := errors.Join(err, infoErr, r.Close()); err != nil {
		t.Fatal(err)
	}
	info.Config.MaxBytes, info.Config.Discard = int64(info.State.Bytes), jetstream.DiscardNew
	if _, err := c.js.UpdateStream(t.Context(), info.Config); err != nil {
		t.Fatal(err)
	}
	return dir, r.Number(), messages
}

// TestRingIsRecoveredAndSynced starts in the modes that keep no ring, too, and on a disk that fails the probe.
func TestRingIsRecoveredAndSynced(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for _, mode := range []SyncMode{SyncFiles, SyncNever} {
		dir, number, messages := flushedInRing(t)
		cfg, synced := config(dir), false
		cfg.Sync, cfg.Fsync = mode, func(f *os.File) error {
			if strings.Contains(f.Name(), jsfile.ProbeStream) {
				return os.ErrPermission
			}
			synced = synced || strings.HasSuffix(f.Name(), ".blk")
			return f.Sync()
		}
		s := start(t, cfg)
		stream := connect(t, s).stream
		for i, want := range messages {
			if m, err := stream.GetMsg(t.Context(), uint64(i+1)); err != nil || !bytes.Equal(m.Data, want) {
				t.Fatalf("%s: message %d is not the frame: %v", mode, i+1, err)
			}
		}
		if err := s.cfg.rings.Settled(testStream, number); err != nil || !synced || s.Rings() != nil {
			t.Errorf("%s: settled: %v; synced: %v; may have rings: %v", mode, err, synced, s.Rings() != nil)
		}
	}
}

func TestUnrecoveredRingBlocksItsStream(t *testing.T) {
	t.Parallel()
	dir, number, _ := flushedInRing(t)
	cfg := config(dir)
	cfg.Fsync = func(f *os.File) error {
		if strings.Contains(f.Name(), testStream) {
			return os.ErrPermission
		}
		return f.Sync()
	}
	s := start(t, cfg)
	if s.CloseFront(t.Context(), testStream) == nil || s.cfg.rings.Settled(testStream, number) == nil {
		t.Error("a ring counts as closed whose journal could not be synced")
	}
}

// The process that runs NATS may have no journal service now, and no other node knows of the front log.
func TestOtherNodesWaitForALostRing(t *testing.T) {
	t.Parallel()
	for _, lost := range []bool{false, true} {
		dir, _, _ := flushedInRing(t)
		if lost {
			if err := os.RemoveAll(filepath.Join(dir, "front")); err != nil {
				t.Fatal(err)
			}
		}
		s := start(t, config(dir))
		if err := s.closeFrontForOther(t.Context(), testStream); errors.Is(err, ring.ErrLost) != lost {
			t.Errorf("lost: %v, but: %v", lost, err)
		}
		// A reset of the journal at this node gives the writes up.
		err := errors.Join(s.CloseFront(t.Context(), testStream), s.cfg.rings.DropReceipt(testStream))
		if err := errors.Join(err, s.closeFrontForOther(t.Context(), testStream)); err != nil {
			t.Error(err)
		}
	}
}

func TestRingIsRecoveredAfterAKillInAChangeOfTheLimit(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	for name, c := range map[string]struct {
		change   func(*server.FileStreamInfo)
		staged   bool // the change is in the new file, and has its checksum
		replayed bool
		damaged  bool // it must not get a valid checksum
	}{
		"the checksum is the old one":          {change: func(c *server.FileStreamInfo) { c.MaxBytes = 1 }, replayed: true},
		"and the journal was created again":    {change: func(c *server.FileStreamInfo) { c.Created = c.Created.Add(-time.Hour) }, replayed: true},
		"the server can finish the change":     {change: func(c *server.FileStreamInfo) { c.Description = "new" }, staged: true, replayed: true},
		"the ring is that of an older journal": {change: func(c *server.FileStreamInfo) { c.Created = c.Created.Add(time.Hour) }},
		"damage has hit the subject":           {change: func(c *server.FileStreamInfo) { c.Subjects = []string{"tesd.entries"} }, damaged: true},
		"damage would drop the messages":       {change: func(c *server.FileStreamInfo) { c.MaxAge = 1 }, damaged: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, number, messages := flushedInRing(t)
			folder := jsfile.StreamFolder(dir, testStream)
			file := filepath.Join(folder, "meta.sum")
			if c.staged {
				file = filepath.Join(folder, "meta.inf")
			}
			old := must(os.ReadFile(file))(t)
			err := jsfile.EditConfig(folder, c.change)
			if c.staged {
				err = errors.Join(err, os.Rename(file, file+".new"))
			}
			if err := errors.Join(err, os.WriteFile(file, old, 0o600)); err != nil {
				t.Fatal(err)
			}

			s := start(t, config(dir))
			if err := s.cfg.rings.Settled(testStream, number); (err == nil) != c.replayed {
				t.Errorf("settled: %v", err)
			}
			if c.damaged && !bytes.Equal(must(os.ReadFile(file))(t), old) {
				t.Error("the damaged configuration has got a new checksum")
			}
			if config := must(os.ReadFile(filepath.Join(folder, "meta.inf")))(t); c.staged && !bytes.Contains(config, []byte(`"description":"new"`)) {
				t.Errorf("the change is lost: %s", config)
			}
			want := uint64(2)
			if c.replayed {
				want = uint64(len(messages))
			}
			if held := connect(t, s).stream.CachedInfo().State.Msgs; held != want {
				t.Errorf("the journal has %d messages, not %d", held, want)
			}
		})
	}
}
