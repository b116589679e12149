package store

import (
	"bytes"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest/tier"
)

// shipped is what the cuts of a tracker add up to.
type shipped map[events.ImageID][]byte

func (s shipped) with(c *Cut) (shipped, error) {
	next := shipped{}
	for _, m := range c.Images {
		data := make([]byte, m.Info.Size)
		copy(data[:m.Kept], s[m.Info.ID])
		for offset, length := range m.Holes() {
			clear(data[offset:][:length])
		}
		for offset, length := range m.Data() {
			if err := m.ReadAt(data[offset:][:length], offset); err != nil {
				return nil, err
			}
			m.Release(offset + length)
		}
		next[m.Info.ID] = data
	}
	return next, nil
}

func TestCutsEqualTheModel(t *testing.T) {
	for seed := range tier.Rounds(uint64(20)) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			cutRandom(t, rand.New(rand.NewPCG(seed, 2)))
		})
	}
}

// cutRandom reads each cut only after further messages. Some are not stored, and some trackers are replaced.
func cutRandom(t *testing.T, rng *rand.Rand) {
	r, j := create1(t, vfs.OS(), filepath.Join(t.TempDir(), "r")), newJournal(rng.IntN)
	spool, err := os.CreateTemp(t.TempDir(), "spool")
	if err != nil {
		t.Fatal(err)
	}
	defer spool.Close()
	for range 80 {
		j.random(4)
	}
	applied := 0
	advance := func(n int) {
		for ; n > 0 && applied < len(j.messages); n, applied = n-1, applied+1 {
			if err := r.Apply(j.messages[applied], uint64(applied)); err != nil {
				t.Fatal(err)
			}
		}
		if rng.IntN(8) == 0 {
			compactSome(t, r, rng)
		}
	}
	tracker, have, haveAt, since := r.Track(), shipped{}, 0, events.Position(0)
	for applied < len(j.messages) {
		if advance(1 + rng.IntN(2)); rng.IntN(4) == 0 {
			tracker.Stop()
			tracker = r.Track(slices.Collect(maps.Keys(have))...)
			if slices.ContainsFunc(j.messages[haveAt:applied], func(m events.JournalMessage) bool { return !tracker.Recall(m, since) }) {
				tracker.Stop()
				tracker = r.Track()
			}
		}
		cut, err := tracker.Cut(spool)
		if err != nil {
			t.Fatal(err)
		}
		at := applied
		advance(rng.IntN(3))
		got, err := have.with(cut)
		if err == nil {
			checkCut(t, cut, have, got, since, j.states[at-1])
		} else if !errors.Is(err, ErrCutSpoiled) || at == applied {
			t.Fatal(err)
		}
		stored := err == nil && rng.IntN(4) > 0
		if cut.Close(stored); stored {
			have, haveAt, since = got, at, cut.Mark.Position
		}
	}
}

func checkCut(t *testing.T, cut *Cut, before, after shipped, since events.Position, want *model) {
	t.Helper()
	if !maps.EqualFunc(after, want.images, func(data []byte, m *modelImage) bool { return bytes.Equal(data, m.data[:m.size]) }) {
		t.Fatalf("the cut at %v differs", cut.Mark.Position)
	}
	for _, m := range cut.Images {
		was, is := before[m.Info.ID], after[m.Info.ID]
		for at := 0; at+BlockSize <= min(len(was), len(is)); at += BlockSize {
			if !m.ChangedSince(since, uint64(at), BlockSize) && !bytes.Equal(was[at:][:BlockSize], is[at:][:BlockSize]) {
				t.Fatalf("byte %d of image %d counts as unchanged from %v to %v", at, m.Info.ID, since, cut.Mark.Position)
			}
		}
	}
}
