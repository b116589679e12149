package journal

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"tidemark/internal/base/vfs"
)

func TestGuestsAwaitPeersOnlyAfterALongAbsence(t *testing.T) {
	const no = time.Duration(-1)
	file, now, west := filepath.Join(t.TempDir(), presenceFile), time.Unix(1e9, 0), []string{"west"}
	for _, run := range []struct {
		name      string
		damaged   bool
		down, ran time.Duration
		silent    []string
		waited    time.Duration
	}{
		{"the first start", false, 0, time.Hour, west, no},
		{"a reboot", false, 10 * time.Minute, time.Minute, west, no},
		{"a long power cut", false, 11 * time.Minute, time.Minute, west, time.Minute},
		{"a short one after it", false, 9 * time.Minute, time.Minute, west, 2 * time.Minute},
		{"another long one", false, time.Hour, time.Second, west, time.Second},
		{"the peer answers", false, 0, time.Second, nil, no},
		{"a reboot after its answer", false, time.Minute, time.Second, west, no},
		{"a clock that has gone back", false, -time.Hour, time.Second, west, time.Second},
		{"a day later", false, 0, returnMax, west, no},
		{"a damaged file", true, 0, time.Second, west, time.Second},
	} {
		if run.damaged {
			if err := os.WriteFile(file, []byte("{"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		p := &presence{fs: vfs.OS(), file: file}
		p.load(now.Add(run.down), run.name, now.Add(run.down))
		now = now.Add(run.down + run.ran)
		got := p.awaited("web", run.silent, now)
		if len(got.Sites) == 0 {
			got.For = no
		}
		if err := p.save(now); err != nil || got.For != run.waited {
			t.Fatalf("%s: %+v, want a wait of %v so far: %v", run.name, got, run.waited, err)
		}
	}
}

func TestABootWithoutAHardwareClockIsALongAbsence(t *testing.T) {
	stopped := time.Unix(1e9, 0)
	now := stopped.Add(time.Minute)
	for name, c := range map[string]struct {
		boot     string
		hardware time.Time
		long     bool
	}{
		"a clock that works":       {"second", now, false},
		"no clock":                 {"second", time.Time{}, true},
		"an empty battery":         {"second", stopped.AddDate(-5, 0, 0), true},
		"a restart of the process": {"first", time.Time{}, false},
	} {
		last := presenceRecord{At: stopped, Boot: "first"}.ranUntil(stopped)
		if got := last.atStart(now, c.boot, c.hardware).Returned; got != c.long {
			t.Errorf("%s: a long absence is %v, want %v", name, got, c.long)
		}
	}
}
