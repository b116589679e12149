package applier

import (
	"context"
	"fmt"
	"math"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// retention is a result of [Config.History].
type wish struct {
	from events.Position
	room uint64
}

func (t *trimmer) wished() wish {
	if t.keep == nil {
		return wish{}
	}
	switch from, room := t.keep(); {
	case from == 0:
		return wish{}
	case room == 0:
		return wish{from, math.MaxUint64}
	default:
		return wish{from, room}
	}
}

// historyEstimated reports whether the size of the history is still only estimated, as it is after the log is opened.
func (t *trimmer) guessed() bool { return t.log.Kept() > 0 && t.log.KeptBelow() == 0 }

// trimHistory determines how much of the log is history, and trims the part that is not wanted or does not fit.
//
// History stays history when a client that needs it returns. It is then not trimmed, but it does not make writers wait
// either, just as if it had been trimmed.
func (t *trimmer) trimHistory(ctx context.Context, state bus.State, unneeded func(uint64, events.Mark) bool) error {
	if state.Last < state.First {
		return t.log.Keep(ctx, 0, 0)
	}
	s, err := t.scale(ctx, state)
	if err != nil {
		return err
	}
	end, err := t.historyEnd(ctx, state, unneeded)
	if err != nil {
		return err
	}
	has := s.before(end)
	cut, err := t.search(ctx, state.First, end.seq, nearFirst, func(seq uint64, m events.Mark) bool {
		return unneeded(seq, m) && (t.wish.from == 0 || m.Position < t.wish.from)
	})
	if err != nil {
		return err
	}
	room, err := t.log.Grant(ctx, has, min(has-s.before(cut), t.wish.room))
	if err != nil {
		return err
	}
	if has-s.before(cut) > room {
		further, err := t.search(ctx, cut.seq, end.seq, nearFirst, func(seq uint64, m events.Mark) bool {
			return unneeded(seq, m) && has-s.before(place{seq + 1, m})+events.MessageBytesMax > room
		})
		if err != nil {
			return err
		}
		if further.seq > cut.seq {
			cut = further
		}
	}
	// The estimate remains until the clients are known, and while one needs messages that must have been history.
	_, limit := t.log.Size()
	stands := t.guessed() && t.log.Kept() > has && (t.needed == 0 || limit > 0 && state.Bytes-has > limit)
	if cut.seq > state.First {
		if err := t.log.Trim(ctx, cut.seq); err != nil {
			return err
		}
	}
	if stands {
		return nil
	}
	t.bytes = max(t.bytes, end.behind.Bytes)
	return t.log.Keep(ctx, end.seq, has-s.before(cut))
}

// historyEnd returns where the log would begin if it retained no history.
func (t *trimmer) historyEnd(ctx context.Context, state bus.State, unneeded func(uint64, events.Mark) bool) (place, error) {
	known := min(max(state.First, t.log.KeptBelow()), state.Last+1)
	end, err := t.search(ctx, known, state.Last+1, nearEnd, unneeded)
	if err == nil && end.seq == known && known > state.First {
		end.behind, err = t.markAt(ctx, known-1)
	}
	return end, err
}

// sizeEstimator derives sizes in the log from marks, which count only the bytes of entries. The overhead is about the
// same for each message.
type scale struct {
	state bus.State
	last  events.Mark
	rest  float64 // bytes per message
}

func (t *trimmer) scale(ctx context.Context, state bus.State) (scale, error) {
	m, err := t.log.Get(ctx, state.First)
	if err != nil {
		return scale{}, err
	}
	first, err := events.DecodeJournal(m.Data)
	if err != nil {
		return scale{}, fmt.Errorf("message %d: %w", state.First, err)
	}
	last, err := t.markAt(ctx, state.Last)
	rest := state.Bytes - min(state.Bytes, uint64(len(m.Data))+last.Bytes-first.Ends().Bytes)
	return scale{state, last, float64(rest) / float64(state.Last+1-state.First)}, err
}

// before returns how many bytes of the log lie before a place.
func (s scale) before(p place) uint64 {
	if p.seq <= s.state.First {
		return 0
	}
	after := s.last.Bytes - p.behind.Bytes + uint64(s.rest*float64(s.state.Last+1-p.seq))
	return s.state.Bytes - min(s.state.Bytes, after)
}
