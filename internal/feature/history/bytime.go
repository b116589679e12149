package history

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/host/ages"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
)

// stretch is a part of the journal in which a time can be searched: the messages that end at from or later, and before
// the position of a setback.
type stretch struct {
	from events.Position
	end  ages.Setback // that of the last stretch has only a position
}

// stretches splits the journal into parts in which the times from earliest to latest can be searched. Timestamps can
// jump backwards, for example after a clock was set back, so that some times occur twice. The journal is split at each
// such jump (a setback) whose repeated times overlap the range. Without such a jump, the result is one part.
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

// chooseByTime picks the journal position that a requested time means, when the journal's timestamps jump backwards.
// all has one candidate for each stretch between such jumps, in journal order, and the result is an index into all.
//
// Normally the last candidate wins. But the clock of its stretch may have been slow, and then have jumped forward past
// the requested time. An earlier stretch wins if that jump has skipped all its remaining times too, and its candidate
// is nearer to the requested time.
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

// positionAt returns the position of the last change up to a time. If the journal's timestamps jump backwards around
// that time, several positions may fit. note then explains that to the user, and names the other positions. It
// also says if the time lies among changes that may have been lost.
func (hm *Manager) positionAt(ctx context.Context, when events.Instant) (_ events.Position, note string, _ error) {
	if err := hm.copy.Applier.Sync(ctx); err != nil { // some acknowledged writes may not be in the journal's stream yet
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
	if loss := lossNote(hm.copy.Store.Tags(), all[chosen].Mark, when); loss != "" {
		note = strings.TrimPrefix(note+"; "+loss, "; ")
	}
	return all[chosen].Position, note, nil
}

// lossNote returns a warning if last, the last message up to the time when, is followed by a claim that may have lost
// changes. Some of those may be from before that time. Otherwise it returns "".
func lossNote(tags []events.TagClaimed, last events.Mark, when events.Instant) string {
	claim, lost := store.LossAfter(tags, last.Position)
	if !lost || claim.Predecessor.Position != last.Position || when <= last.Time {
		return ""
	}
	cause := "a loss in its journal"
	if claim.Reason == events.TagForced {
		cause = "a forced promotion"
	}
	return fmt.Sprintf("%v may lack the changes after %s, because %s has followed it", last.Position,
		last.Time.Time().UTC().Format(time.RFC3339Nano), cause)
}

// candidateIn finds the last message up to a time within s, a stretch of the journal between backward jumps of its
// timestamps. It returns [applier.ErrTrimmed] if the journal has no such message.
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

// readBetween calls each for the journal's messages with times from earliest to latest. If timestamps jump backwards,
// several stretches of the journal may have such messages. In each stretch, the reading begins with the last message up
// to earliest, so each may also get one older message.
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

// sequencesIn returns the stream sequences of the messages to read in s, a stretch of the journal, for the times from
// earliest to latest. first is the last message up to earliest, or else the stretch's first message that the journal
// still has. last is the last message up to latest.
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
