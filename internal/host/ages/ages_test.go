package ages

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

func mark(entry int, at time.Duration) events.Mark {
	return events.Mark{Position: events.At(1, uint32(entry)), Time: events.Instant(at)}
}

func TestBothClocksMustCallAnItemOld(t *testing.T) {
	const now = events.Instant(1000)
	for name, c := range map[string]struct{ wall, want time.Duration }{
		"the clock is ahead": {900, 10}, "the clock was set back": {3, 3}, "a stamp in the future": {-900, 10},
	} {
		if got := Of(now-events.Instant(c.wall), now, 10); got != c.want {
			t.Errorf("%s: the age is %d, want %d", name, got, c.want)
		}
	}
}

func TestFewSamplesUnderstateEachAgeOnlyALittle(t *testing.T) {
	const entries, step = 50_000, 10 * time.Second
	var r record
	for i := range entries + 1 {
		r.Ran = time.Duration(i) * step
		r.reach(events.Position(i))
	}
	for i := range entries {
		if got, age := r.since(events.Position(i)), time.Duration(entries-i)*step; got > age || got < age-age/thinning {
			t.Fatalf("an age of %v counts as %v", age, got)
		}
	}
	if len(r.Samples) > 1000 {
		t.Errorf("%d samples", len(r.Samples))
	}
}

func TestPositionsAfterARewindAreNew(t *testing.T) {
	r := record{Setbacks: []Setback{{Position: 9}}}
	r.reach(9)
	r.Ran = time.Hour
	r.reach(5)
	r.reach(7)
	if r.since(5) != time.Hour || r.since(7) != 0 || r.since(9) != 0 || len(r.Setbacks) > 0 {
		t.Errorf("%+v", r)
	}
}

func TestCountOutlastsItsOpening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		folder, end := t.TempDir(), mark(2, time.Minute)
		open := func(at events.Mark) *Counter { return Open(vfs.OS(), folder, at, slog.New(slog.DiscardHandler)) }
		demand := func(after string, least, most time.Duration) {
			t.Helper()
			synctest.Wait()
			if got := open(end).Since(end.Position); got < least || got > most {
				t.Errorf("after %s: %v, want %v to %v", after, got, least, most)
			}
		}
		c := open(mark(1, time.Hour))
		c.Start(func() []time.Duration { return nil })()
		if _, err := os.Stat(c.file); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("a copy that keeps nothing has a file: %v", err)
		}
		stop := c.Start(func() []time.Duration { return []time.Duration{time.Hour} })
		c.Applied(end)
		synctest.Wait()
		if got := open(end).Setbacks(); !slices.Equal(got, []Setback{{end.Position, events.Instant(time.Hour), end.Time}}) {
			t.Errorf("a crash leaves the setbacks %v", got)
		}
		time.Sleep(30 * time.Minute)
		demand("a crash", 28*time.Minute, 30*time.Minute)
		time.Sleep(150 * time.Minute)
		demand("a crash of a copy that rests", time.Hour, 63*time.Minute)
		stop()
		time.Sleep(time.Hour)
		demand("a stop", 3*time.Hour, 3*time.Hour)
		if err := os.WriteFile(filepath.Join(folder, fileName), []byte(`{"ran":`), 0o600); err != nil {
			t.Fatal(err)
		}
		demand("damage", 0, 0)
	})
}
