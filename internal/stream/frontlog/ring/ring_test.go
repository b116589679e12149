package ring

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest/tier"
)

const stream = "JOURNAL_vms_prod_0011"

var created = time.Unix(1_700_000_000, 5)

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func folderIn(fsys vfs.FS, dir string) *Folder { return In(fsys, dir, slog.New(slog.DiscardHandler)) }

// history returns the frames of n messages that continue each other, from sequence 1 on.
func history(seed byte, n, dataBytes int) []Frame {
	var frames []Frame
	var end events.Mark
	for i := range n {
		b := events.NewBatchBuilder(make([]byte, 0, 256+dataBytes))
		b.Append(events.Entry{Before: []events.Position{0}, Event: events.Written{Image: 1, Data: bytes.Repeat([]byte{seed}, dataBytes)}})
		f := Frame{Sequence: uint64(i + 1), Subject: "entries"}
		f.Message, end = b.Seal(1, end, 0, 1)
		frames = append(frames, f)
	}
	return frames
}

// journal is one in memory.
type journal struct {
	created  time.Time
	messages [][]byte
	synced   int
}

func journalOf(frames []Frame) *journal {
	j := &journal{created: created}
	_ = j.Append(context.Background(), frames)
	return j
}

func (j *journal) State(context.Context) (State, error) {
	return State{events.InstantOf(j.created), 1, uint64(len(j.messages))}, nil
}

func (j *journal) Message(_ context.Context, sequence uint64) ([]byte, error) {
	if sequence == 0 {
		return nil, nil
	}
	return j.messages[sequence-1], nil
}

func (j *journal) Append(_ context.Context, frames []Frame) error {
	for _, f := range frames {
		if f.Sequence != uint64(len(j.messages))+1 {
			return errors.New("wrong last sequence")
		}
		j.messages = append(j.messages, f.Message)
	}
	return nil
}

func (j *journal) Sync(context.Context) error {
	j.synced = len(j.messages)
	return nil
}

func sequences(frames []Frame) (all []uint64) {
	for _, f := range frames {
		all = append(all, f.Sequence)
	}
	return all
}

func TestRecovery(t *testing.T) {
	t.Parallel()
	ours, others := history(1, 8, 100), history(2, 8, 100)
	promising := func(f Frame, promised uint64) []Frame {
		f.Flushed = promised
		return []Frame{f}
	}
	for name, c := range map[string]struct {
		ring, journal []Frame
		spoil         func(file string, j *journal) error
		ends          int
		refused, lost bool
	}{
		"empty":                    {journal: ours[:3], ends: 3},
		"ring ahead":               {ring: ours[1:6], journal: ours[:3], ends: 6},
		"journal ahead":            {ring: ours[1:3], journal: ours[:6], ends: 6},
		"went past, and is there":  {ring: slices.Concat(ours[1:3], ours[4:6]), journal: ours[:4], ends: 6},
		"went past, never flushed": {ring: slices.Concat(ours[1:3], promising(ours[4], 3)), journal: ours[:2], ends: 3},
		"gap":                      {ring: slices.Concat(ours[1:3], promising(ours[4], 4)), journal: ours[:2], ends: 2, refused: true, lost: true},
		"another in its place":     {ring: ours[1:3], journal: others[:6], ends: 6, refused: true},
		"another before it":        {ring: ours[3:6], journal: others[:3], ends: 3, refused: true},
		"journal made anew": {ring: ours[:3], refused: true, lost: true, spoil: func(_ string, j *journal) error {
			j.created = created.Add(1)
			return nil
		}},
		"hole in the journal": {ring: ours[1:6], journal: ours[:6], ends: 6, refused: true, lost: true, spoil: func(_ string, j *journal) error {
			j.messages[3] = nil
			return nil
		}},
		"cut short": {ring: ours[:3], refused: true, lost: true, spoil: func(file string, _ *journal) error { return os.Truncate(file, pageBytes) }},
		"no ring":   {refused: true, lost: true, spoil: func(file string, _ *journal) error { return os.WriteFile(file, []byte("hello"), 0o600) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, j := folderIn(vfs.OS(), t.TempDir()), journalOf(c.journal)
			r, err := f.Make(stream, created)
			must(t, err)
			for _, frame := range c.ring {
				must(t, r.Put(frame))
			}
			must(t, r.Close())
			if c.spoil != nil {
				must(t, c.spoil(f.path(stream), j))
			}
			if err := f.Settled(stream, r.Number()); !errors.Is(err, ErrLost) {
				t.Errorf("settled before its recovery: %v", err)
			}
			must(t, f.Recover(t.Context(), stream, j))
			if len(j.messages) != c.ends || !c.lost && j.synced != c.ends {
				t.Errorf("the journal has %d messages, %d of them synced, want %d", len(j.messages), j.synced, c.ends)
			}
			if err := f.Settled(stream, r.Number()); errors.Is(err, ErrLost) != c.lost || len(f.Refused()) > 0 != c.refused {
				t.Errorf("settled: %v; refused: %v", err, f.Refused())
			}
			if err := f.Settled(stream, r.Number()+1); !errors.Is(err, ErrLost) {
				t.Errorf("the receipt counts for another ring: %v", err)
			}
			if left, err := f.Unsettled(func(string) bool { return true }); len(left) > 0 || err != nil {
				t.Errorf("still to be recovered: %v, %v", left, err)
			}
		})
	}
}

// TestPowerCutOverLaps cuts the power of a ring that goes round with frames of all sizes. Everything synced comes back,
// whatever is left of earlier laps and of frames that were not.
func TestPowerCutOverLaps(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	random, dir := rand.New(rand.NewPCG(1, 2)), t.TempDir()
	disk := vfstest.NewCrash(vfs.OS(), nil)
	r, err := folderIn(disk, dir).Make(stream, created)
	must(t, err)
	frames, flushed := history(1, 900, 60<<10), 0
	for i, frame := range frames {
		frame.Subject = string(make([]byte, random.IntN(3*pageBytes)))
		safe := max(0, flushed-150)
		frame.Safe, frame.Flushed = uint64(safe), uint64(flushed)
		must(t, r.Put(frame))
		if i%130 == 129 {
			after, j := t.TempDir(), journalOf(frames[:safe])
			must(t, disk.Image(dir, after, random))
			f := folderIn(vfs.OS(), after)
			must(t, f.Recover(t.Context(), stream, j), f.Settled(stream, r.Number()))
			if !slices.EqualFunc(j.messages, frames[:max(flushed, len(j.messages))], func(m []byte, f Frame) bool { return bytes.Equal(m, f.Message) }) {
				t.Fatalf("after frame %d the journal has %d messages; %d were flushed", i+1, len(j.messages), flushed)
			}
		}
		if random.IntN(8) == 0 {
			must(t, r.Sync())
			flushed = i + 1
		}
	}
	must(t, r.Close())
}

func TestWhatIsNotSafeIsNotOverwritten(t *testing.T) {
	t.Parallel()
	f := folderIn(vfs.OS(), t.TempDir())
	r, err := f.Make(stream, created)
	must(t, err)
	next := Frame{Sequence: 1, Message: make([]byte, 100<<10)}
	for ; r.Put(next) == nil; next.Sequence++ {
	}
	if err := r.Put(next); !errors.Is(err, ErrFull) {
		t.Fatal(err)
	}
	next.Safe = 1
	must(t, r.Put(next), r.Close())
	file, err := os.ReadFile(f.path(stream))
	must(t, err)
	_, frames, err := Decode(file)
	if got := sequences(frames); err != nil || got[0] != 2 || uint64(len(got)) != next.Sequence-1 {
		t.Errorf("the ring holds %v (%v), want 2 to %d", got, err, next.Sequence)
	}
}

// A guest that writes what looks like a frame cannot know the ring's number.
func TestDataIsNoFrame(t *testing.T) {
	t.Parallel()
	file := append(Header{Number: 7, Stream: stream}.encode(), Frame{Sequence: 9}.encode(nil, 8)...)
	if _, frames, _ := Decode(file); len(frames) > 0 {
		t.Errorf("frames of another ring: %v", frames)
	}
}

// TestPowerCutInRecovery cuts the power before every step of making a ring and of recovering it.
func TestPowerCutInRecovery(t *testing.T) {
	t.Parallel()
	random, dir, frames := rand.New(rand.NewPCG(3, 4)), t.TempDir(), history(1, 3, 100)
	j := journalOf(nil)
	var disk *vfstest.Crash
	var r *Ring
	flushed := false
	disk = vfstest.NewCrash(vfs.OS(), func(op vfstest.Op) {
		if op.Kind == vfstest.OpWrite {
			return
		}
		after, left := t.TempDir(), journalOf(frames[:j.synced])
		must(t, disk.Image(dir, after, random))
		f := folderIn(vfs.OS(), after)
		streams, err := f.Unsettled(func(string) bool { return true })
		if must(t, err); len(streams) > 0 {
			must(t, f.Recover(t.Context(), stream, left))
		}
		must(t, f.NoneLost(stream))
		half, _ := filepath.Glob(f.path("*" + unfinished))
		if len(f.Refused())+len(half) > 0 || flushed && (len(left.messages) != len(frames) || f.Settled(stream, r.Number()) != nil) {
			t.Errorf("before %v: %d messages, refused %v, half made %v", op, len(left.messages), f.Refused(), half)
		}
	})
	f := folderIn(disk, dir)
	r, err := f.Make(stream, created)
	must(t, err)
	must(t, r.Put(frames[0]), r.Put(frames[1]), r.Put(frames[2]), r.Sync(), r.Close())
	flushed = true
	must(t, f.Recover(t.Context(), stream, j))
}

func TestReceiptGoesWithItsStream(t *testing.T) {
	t.Parallel()
	f := folderIn(vfs.OS(), t.TempDir())
	r, err := f.Make(stream, created)
	must(t, err)
	must(t, r.Close(), r.LeaveReceipt())
	for _, exists := range []bool{true, false} {
		_, err := f.Unsettled(func(string) bool { return exists })
		if must(t, err); (f.Settled(stream, r.Number()) == nil) != exists {
			t.Errorf("the stream exists: %v; its receipt: %v", exists, f.Settled(stream, r.Number()))
		}
	}
}

func FuzzDecode(f *testing.F) {
	header := Header{Number: 7, Stream: stream}.encode()
	f.Add(header[:64], Frame{Sequence: 1, Subject: "s", Message: []byte("m")}.encode(nil, 7)[:64])
	f.Fuzz(func(t *testing.T, first, rest []byte) {
		page := append(slices.Clone(first), make([]byte, pageBytes)...)[:pageBytes]
		h, frames, _ := Decode(append(page, rest...))
		for _, frame := range frames {
			if again, n := decodeFrame(frame.encode(nil, h.Number), h.Number); n == 0 || !bytes.Equal(again.Message, frame.Message) {
				t.Errorf("frame %d is not written as it was read", frame.Sequence)
			}
		}
	})
}
