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

// stretches divides the journal at each setback, a place where its times go back, if the repeated times overlap those
// from earliest to latest.
func (hm *Manager) stretches(ctx context.Context, earliest, latest events.Instant) (all []stretch, _ error) {
	begins, err := hm.copy.Applier.LogStart(ctx)
	var from events.Position
	for _, s := range hm.copy.Ages.Setbacks() {
		inJournal := s.Position > begins
		overlaps := s.To <= latest && earliest < s.From
		if inJournal && overlaps {
			all = append(all, stretch{from: from, end: s})
			from = s.Position
		}
	}
	last := stretch{from: from, end: ages.Setback{Position: applier.Everything}}
	return append(all, last), err
}

// candidate is the last message of a stretch up to a time.
type candidate struct {
	events.Mark
	next    events.Instant // the time of the following message, or the present
	highest events.Instant // the time at the end of its stretch
}

// chooseByTime returns the index of the candidate that a time means. That is normally the last by position. But if a clock
// was slow for a while and then jumped forward, its stretch has skipped both the time and the rest of an earlier stretch.
// The earlier stretch then wins if its change is nearer to the time.
func chooseByTime(all []candidate) int {
	chosen := len(all) - 1
	for i := chosen - 1; i >= 0; i-- {
		nearer := all[i].Time > all[chosen].Time
		skipped := all[chosen].next >= all[i].highest
		if nearer && skipped {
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
		c, err := hm.candidateIn(ctx, s, when)
		if errors.Is(err, applier.ErrTrimmed) {
			continue
		}
		if err != nil {
			return 0, "", err
		}
		all = append(all, c)
	}
	if len(all) == 0 {
		return 0, "", hm.explainUnreachable(ctx, applier.ErrTrimmed)
	}

	chosen := chooseByTime(all)
	if len(stretches) > 1 {
		setback := stretches[len(stretches)-2].end // the newest
		note = fmt.Sprintf("the clocks disagreed: at %v, the times of %s go back by %s",
			setback.Position, hm.copy.Dir.Name, quantity.Seconds(setback.From.Sub(setback.To).Seconds()))
	}
	for i, c := range all {
		if i != chosen {
			note += fmt.Sprintf("; that time also fits --at %v", c.Position)
		}
	}
	return all[chosen].Position, note, nil
}

// candidateIn returns the last message of a stretch up to a time, or [applier.ErrTrimmed] if the journal has none.
func (hm *Manager) candidateIn(ctx context.Context, s stretch, when events.Instant) (candidate, error) {
	sequence, err := applier.LocateTime(ctx, hm.copy.Journal, s.from, s.end.Position, when)
	if err != nil {
		return candidate{}, err
	}
	m, err := hm.message(ctx, sequence)
	if err != nil {
		return candidate{}, err
	}
	c := candidate{Mark: m.Ends(), next: events.InstantOf(time.Now()), highest: s.end.From}
	// chooseByTime needs the time of the following message only for a stretch that has an earlier one.
	if s.from != 0 && sequence < hm.copy.Applier.LastSequence() {
		following, err := hm.message(ctx, sequence+1)
		if err != nil {
			return c, err
		}
		c.next = following.Ends().Time
	}
	return c, nil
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
		if err != nil {
			return err
		}
		found = true
		if err := hm.read(ctx, first, last, each); err != nil {
			return err
		}
	}
	if !found {
		return hm.explainUnreachable(ctx, applier.ErrTrimmed)
	}
	return nil
}

// sequencesIn returns the sequences of a stretch's last messages up to earliest and up to latest. If the stretch has none
// up to earliest, first is that of its first message in the journal.
func (hm *Manager) sequencesIn(ctx context.Context, s stretch, earliest, latest events.Instant) (first, last uint64, err error) {
	log := hm.copy.Journal
	if last, err = applier.LocateTime(ctx, log, s.from, s.end.Position, latest); err != nil {
		return 0, 0, err
	}
	first, err = applier.LocateTime(ctx, log, s.from, s.end.Position, earliest)
	if errors.Is(err, applier.ErrTrimmed) { // the stretch begins later
		first, err = applier.Locate(ctx, log, s.from)
	}
	if errors.Is(err, applier.ErrTrimmed) { // the beginning of the stretch was trimmed
		state, err := log.State(ctx)
		return state.First, last, err
	}
	return first, last, err
}
