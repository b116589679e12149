package ring

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// inPieces returns three messages of three pieces each, and their frames.
func inPieces() (pieces [][]Frame, whole []Frame) {
	var end events.Mark
	for sequence := range uint64(3) {
		var frames []Frame
		for piece := range uint8(3) {
			b := events.NewBatchBuilder(nil)
			b.Append(events.Entry{Before: []events.Position{0}, Event: events.Written{Image: 1, Data: []byte{piece}}})
			f := Frame{Sequence: sequence + 1, Piece: piece}
			f.Message, end = b.Seal(1, end, 0, events.Instant(piece))
			frames = append(frames, f)
		}
		pieces = append(pieces, frames)
		whole = append(whole, join(frames)...)
		m, _ := events.DecodeBatch(whole[sequence].Message)
		end = m.End
	}
	return pieces, whole
}

func TestRecoveryOfPieces(t *testing.T) {
	t.Parallel()
	p, whole := inPieces()
	short := join(p[1][:2])
	flushed := func(f Frame, upTo uint64) []Frame {
		f.Flushed = upTo
		return []Frame{f}
	}
	for name, c := range map[string]struct {
		ring          [][]Frame
		journal, want []Frame
		lost          bool
	}{
		"all":                          {ring: p, want: whole},
		"killed between two":           {ring: [][]Frame{p[0], p[1][:2]}, want: slices.Concat(whole[:1], short)},
		"the journal has the rest":     {ring: [][]Frame{p[0], p[1][:2], p[2]}, journal: whole[:2], want: whole},
		"the last is lost":             {ring: [][]Frame{p[0], p[1][:2], p[2]}, want: slices.Concat(whole[:1], short)},
		"and the recovery is repeated": {ring: [][]Frame{p[0], p[1][:2], p[2]}, journal: slices.Concat(whole[:1], short), want: slices.Concat(whole[:1], short)},
		"the first is lost":            {ring: [][]Frame{p[0], p[1][1:], p[2]}, want: whole[:1]},
		"one in the middle is lost":    {ring: [][]Frame{p[0], p[1][:1], flushed(p[1][2], 1)}, want: slices.Concat(whole[:1], p[1][:1])},
		"a flushed one in the middle":  {ring: [][]Frame{p[0], p[1][:1], flushed(p[1][2], 2)}, lost: true},
		"a flushed one at the end":     {ring: [][]Frame{p[0], p[1][:2], flushed(p[2][0], 2)}, lost: true},
		"a flushed one at the start":   {ring: [][]Frame{p[0], flushed(p[1][1], 2)}, lost: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, j := folderIn(vfs.OS(), t.TempDir()), journalOf(c.journal)
			r, err := f.Make(stream, created)
			must(t, err)
			for _, frame := range slices.Concat(c.ring...) {
				must(t, r.Put(frame))
			}
			must(t, r.Close(), f.Recover(t.Context(), stream, j))
			if !slices.EqualFunc(j.messages, c.want, func(m []byte, f Frame) bool { return bytes.Equal(m, f.Message) }) {
				t.Errorf("the journal has %d messages, want %d or other ones", len(j.messages), len(c.want))
			}
			if err := f.Settled(stream, r.Number()); errors.Is(err, ErrLost) != c.lost || len(f.Refused()) > 0 != c.lost {
				t.Errorf("settled: %v; refused: %v", err, f.Refused())
			}
		})
	}
}

// The releases up to 0.6.0 wrote format 1.
func TestRingOfTheFirstFormat(t *testing.T) {
	t.Parallel()
	f, j := folderIn(vfs.OS(), t.TempDir()), journalOf(nil)
	r, err := f.Make(stream, created)
	must(t, err, r.Put(history(1, 1, 100)[0]), r.Close())
	file, err := os.ReadFile(f.path(stream))
	must(t, err)
	file[len(magic)] = 1
	copy(file, sealPages(slices.Clone(file[:headerBytes+len(stream)])))
	must(t, os.WriteFile(f.path(stream), file, 0o600), f.Recover(t.Context(), stream, j), f.Settled(stream, r.Number()))
	if len(j.messages) != 1 {
		t.Errorf("the journal has %d messages", len(j.messages))
	}
}
