package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/host/ages"
	"tidemark/internal/store/applier"
)

// stretch is a part of the journal in which a time can be searched: the messages that end at from or later, and before
// the position of a setback.
type stretch struct {
	from events.Position
	end  ages.Setback // that of the last stretch has only a position
}

// stretches divides the journal at each place where its times go back across one from earliest to latest.
func (hm *Manager) stretches(ctx context.Context, earliest, latest events.Instant) (all []stretch, _ error) {
	begins, err := hm.copy.Applier.LogStart(ctx)
	var from events.Position
	for _, s := range hm.copy.Ages.Setbacks() {
		if s.Position > begins && s.To <= latest && earliest < s.From {
			all, from = append(all, stretch{from, s}), s.Position
		}
	}
	return append(all, stretch{from, ages.Setback{Position: applier.Everything}}), err
}

// candidate is the last message of a stretch up to a time.
type candidate struct {
	events.Mark
	next    events.Instant // the time of the following message, or the present
	highest events.Instant // the time at the end of its stretch
}

// chooseByTime returns the index of the candidate that a time means. That is the last by position, unless its clock was
// slow for a while: it has skipped both the time and the rest of an earlier stretch, which has a nearer change.
func chooseByTime(all []candidate) int {
	chosen := len(all) - 1
	for i := chosen - 1; i >= 0; i-- {
		if all[i].Time > all[chosen].Time && all[chosen].next >= all[i].highest {
			chosen = i
		}
	}
	return chosen
}

// positionAt returns the position of the last change up to a time, and [api.ResolvedPoint.ClockNote].
func (hm *Manager) positionAt(ctx context.Context, when events.Instant) (_ events.Position, note string, _ error) {
	if err := hm.copy.Applier.Sync(ctx); err != nil { // writes acknowledged from a front log may not be in the stream yet
		return 0, "", err
	}
	stretches, err := hm.stretches(ctx, when, when)
	if err != nil {
		return 0, "", err
	}
	var all []candidate
	for _, s := range stretches {
		if c, err := hm.candidateIn(ctx, s, when); err == nil {
			all = append(all, c)
		} else if !errors.Is(err, applier.ErrTrimmed) {
			return 0, "", err
		}
	}
	if len(all) == 0 {
		return 0, "", hm.explainUnreachable(ctx, applier.ErrTrimmed)
	}
	chosen := chooseByTime(all)
	if len(stretches) > 1 {
		s := stretches[len(stretches)-2].end
		note = fmt.Sprintf("the clocks disagreed: at %v, the times of %s go back by %s", s.Position, hm.copy.Dir.Name, quantity.Seconds(s.From.Sub(s.To).Seconds()))
	}
	for i, c := range all {
		if i != chosen {
			note += fmt.Sprintf("; that time also fits --at %v", c.Position)
		}
	}
	return all[chosen].Position, note, nil
}

func (hm *Manager) candidateIn(ctx context.Context, s stretch, when events.Instant) (candidate, error) {
	sequence, err := applier.LocateTime(ctx, hm.copy.Journal, s.from, s.end.Position, when)
	if err != nil {
		return candidate{}, err
	}
	m, err := hm.message(ctx, sequence)
	if err != nil {
		return candidate{}, err
	}
	c := candidate{m.Ends(), events.InstantOf(time.Now()), s.end.From}
	if s.from != 0 && sequence < hm.copy.Applier.LastSequence() {
		if m, err = hm.message(ctx, sequence+1); err == nil {
			c.next = m.Ends().Time
		}
	}
	return c, err
}

// readBetween calls each for the messages from earliest to latest, and for the one before those of each stretch.
func (hm *Manager) readBetween(ctx context.Context, earliest, latest events.Instant, each func(events.JournalMessage) error) error {
	stretches, err := hm.stretches(ctx, earliest, latest)
	if err != nil {
		return err
	}
	found := false
	for _, s := range stretches {
		first, last, err := hm.sequencesIn(ctx, s, earliest, latest)
		if errors.Is(err, applier.ErrTrimmed) {
			continue
		}
		if found = true; err == nil {
			err = hm.read(ctx, first, last, each)
		}
		if err != nil {
			return err
		}
	}
	if !found {
		return hm.explainUnreachable(ctx, applier.ErrTrimmed)
	}
	return nil
}

func (hm *Manager) sequencesIn(ctx context.Context, s stretch, earliest, latest events.Instant) (first, last uint64, err error) {
	log := hm.copy.Journal
	if last, err = applier.LocateTime(ctx, log, s.from, s.end.Position, latest); err != nil {
		return 0, 0, err
	}
	first, err = applier.LocateTime(ctx, log, s.from, s.end.Position, earliest)
	if errors.Is(err, applier.ErrTrimmed) { // the stretch begins later
		first, err = applier.Locate(ctx, log, s.from)
	}
	if errors.Is(err, applier.ErrTrimmed) {
		state, err := log.State(ctx)
		return state.First, last, err
	}
	return first, last, err
}
