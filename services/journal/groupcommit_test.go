package journal

import (
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

// lingering starts a directory whose messages are held back for a minute.
func lingering(t *testing.T, at *sitetest.Site, change func(*Settings)) (*Service, *directory, func()) {
	t.Helper()
	s, stop := with(t, at, func(d *Deps) {
		d.Settings = DefaultSettings()
		d.Settings.FlushAge, d.Settings.WritethroughUntilFlush = time.Minute, false
		change(&d.Settings)
	})
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	return s, d, stop
}

// messagesOfWrites returns in which message each write of the log stands.
func messagesOfWrites(t *testing.T, at *sitetest.Site, d *directory) []int {
	t.Helper()
	var all []int
	for _, e := range journalOf(t, at, d) {
		if _, ok := e.Event.(events.Written); ok {
			all = append(all, e.message)
		}
	}
	return all
}

func TestHeldBackMessages(t *testing.T) {
	t.Parallel()
	data := pattern(1, 4096)
	t.Run("the second write sends both", func(t *testing.T) {
		at := sitetest.Start(t, "east")
		s, d, _ := lingering(t, at, func(s *Settings) { s.FlushEntries = 2 })
		dev := open(t, s, "vms/prod/disk0")
		a, b := later(t, dev, data, 0, false), later(t, dev, data, 4096, false)
		wantNil(t, <-a, <-b)
		if m := messagesOfWrites(t, at, d); len(m) != 2 || m[0] != m[1] {
			t.Errorf("the writes are in messages %v", m)
		}
	})
	t.Run("age sends it", func(t *testing.T) {
		at := sitetest.Start(t, "east")
		s, _, _ := lingering(t, at, func(s *Settings) { s.FlushAge = 20 * time.Millisecond })
		write(t, open(t, s, "vms/prod/disk0"), data, 0, false)
	})
	t.Run("a flush sends everything before it", func(t *testing.T) {
		at := sitetest.Start(t, "east")
		s, d, _ := lingering(t, at, func(*Settings) {})
		dev := open(t, s, "vms/prod/disk0")
		a, b := later(t, dev, data, 0, false), later(t, dev, data, 4096, false)
		flush(t, dev)
		wantNil(t, <-a, <-b)
		if m := messagesOfWrites(t, at, d); len(m) != 2 || m[0] != m[1] {
			t.Errorf("the writes are in messages %v", m)
		}
		flush(t, dev) // nothing is left to wait for
	})
	t.Run("a forced write sends what is before it", func(t *testing.T) {
		at := sitetest.Start(t, "east")
		s, _, _ := lingering(t, at, func(*Settings) {})
		dev := open(t, s, "vms/prod/disk0")
		a, b := later(t, dev, data, 0, false), later(t, dev, data, 4096, true)
		wantNil(t, <-b, <-a)
	})
	t.Run("a close sends what is held back", func(t *testing.T) {
		at := sitetest.Start(t, "east")
		s, _, stop := lingering(t, at, func(*Settings) {})
		a := later(t, open(t, s, "vms/prod/disk0"), data, 4096, false)
		stop()
		wantNil(t, <-a)
		s, _ = start(t, at)
		acquire(t, s)
		if got := read(t, open(t, s, "vms/prod/disk0"), 4096, len(data)); string(got) != string(data) {
			t.Error("it is not there after a restart")
		}
	})
	t.Run("nothing is held back before the first flush", func(t *testing.T) {
		at := sitetest.Start(t, "east")
		const entries = 3 // the mark of the flush, and two writes
		s, d, _ := lingering(t, at, func(s *Settings) { s.WritethroughUntilFlush, s.FlushEntries = true, entries })
		dev := open(t, s, "vms/prod/disk0")
		select {
		case err := <-later(t, dev, data, 0, false):
			wantNil(t, err)
		case <-time.After(55 * time.Second): // FlushAge is longer
			t.Fatal("the first write is held back")
		}
		flush(t, dev)
		a, b := later(t, dev, data, 4096, false), later(t, dev, data, 8192, false)
		wantNil(t, <-a, <-b)
		if m := messagesOfWrites(t, at, d); len(m) != 3 || m[1] != m[2] {
			t.Errorf("the writes are in messages %v", m)
		}
	})
}

// While one message is under way what arrives gathers in the next.
func TestOneMessageInFlight(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	var gate sync.RWMutex
	guarded(t, at, func() error {
		gate.RLock()
		defer gate.RUnlock()
		return nil
	}, nil)
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	gate.Lock()
	results := []<-chan error{later(t, dev, pattern(0, 4096), 0, false)}
	w := d.opened.writer
	sitetest.Eventually(t, "the first message is under way", func() bool {
		_, queued, publishing := w.Inspect()
		return queued == 0 && publishing
	})
	for i := range 9 {
		results = append(results, later(t, dev, pattern(0, 4096), uint64(i)*4096, false))
	}
	gate.Unlock()
	for _, done := range results {
		wantNil(t, <-done)
	}
	m := messagesOfWrites(t, at, d)
	if len(m) != 10 || m[0] == m[1] || m[1] != m[9] {
		t.Errorf("the writes are in messages %v", m)
	}
}

// A flush leaves one mark, which rides with what follows; flushes without a
// change between them are one, and one before any change is none.
func TestFlushedMarker(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	flush(t, dev)
	write(t, dev, pattern(1, 4096), 0, false)
	flush(t, dev)
	flush(t, dev)
	flushes := func() (n int) {
		for _, e := range journalOf(t, at, d) {
			if _, ok := e.Event.(events.Flushed); ok {
				n++
			}
		}
		return n
	}
	write(t, dev, pattern(1, 4096), 0, false)
	flush(t, dev)
	write(t, dev, pattern(2, 4096), 0, true)
	all := journalOf(t, at, d)
	n := len(all)
	if _, ok := all[n-2].Event.(events.Flushed); !ok || flushes() != 2 {
		t.Errorf("%d marks, and %T before the last write", flushes(), all[n-2].Event)
	}
	stop()
	s, _ = start(t, at)
	acquire(t, s)
	if got := read(t, open(t, s, "vms/prod/disk0"), 0, 4096); string(got) != string(pattern(2, 4096)) {
		t.Error("the last write is lost")
	}
}
