package applier

import (
	"context"
	"fmt"
	"math"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// wish is what [Config.Keep] has said.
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

// guessed reports whether it was not found out yet, since the log was opened, how much of it is history.
func (t *trimmer) guessed() bool { return t.log.Kept() > 0 && t.log.KeptBelow() == 0 }

// trimHistory finds out how much of the log is history, and cuts what is not wished for or has no room.
//
// What was history once stays so when a client returns that needs it: it is not cut then, but writers do
// not wait because of it either, as they would not if it had been trimmed.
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
	// The guess stands until the clients are known, and while one needs what must have been history.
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

// historyEnd returns the place where a log would begin that keeps no history.
func (t *trimmer) historyEnd(ctx context.Context, state bus.State, unneeded func(uint64, events.Mark) bool) (place, error) {
	known := min(max(state.First, t.log.KeptBelow()), state.Last+1)
	end, err := t.search(ctx, known, state.Last+1, nearEnd, unneeded)
	if err == nil && end.seq == known && known > state.First {
		end.behind, err = t.markAt(ctx, known-1)
	}
	return end, err
}

// scale tells the bytes of a log from marks, which count only entries: the rest is about the same for
// each message.
type scale struct {
	state bus.State
	last  events.Mark
	rest  float64 // bytes of one message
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
