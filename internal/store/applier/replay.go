package applier

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// Replay reads the log from the last checkpoint to its present end and hands every
// message to the tail, which demands that each continues the one before. It returns
// when the last one is handed over. A log that does not hold the checkpoint's own
// message any more (trimmed exactly there) is fine; one that ends before it, or before
// what the replica has noted to be safe, has lost what it acknowledged, and is refused.
func (t *Applier) Replay(ctx context.Context) error {
	state, err := t.cfg.Log.State(ctx)
	if err != nil {
		return err
	}
	marks := t.Marks()
	start := t.LastSequence() + 1
	noted, notedSeq := t.cfg.Replica.Notes().NotedSafe()
	switch {
	case state.Last+1 < start:
		return t.trimmer.lostTail(ctx, state, "the copy here was checkpointed", marks.Logged, start-1)
	case state.Last < notedSeq:
		return t.trimmer.lostTail(ctx, state, "it was known to be safe", noted, notedSeq)
	}
	if err := t.trimmer.checkReplayed(ctx, state, start-1, marks.Logged); err != nil {
		return err
	}
	if err := t.handOver(ctx, state.Last, func(events.Position) error { return nil }); err != nil {
		return err
	}
	t.noteReplayed()
	return nil
}

// Salvage is Replay for a log that lacks something, or holds what does not belong there: it hands over
// what continues the last checkpoint, and returns why there is no more of it before the log ends. next is
// told where each message ends before that is handed over; its error ends it.
func (t *Applier) Salvage(ctx context.Context, next func(end events.Position) error) error {
	state, err := t.cfg.Log.State(ctx)
	if err != nil {
		return err
	}
	defer t.noteReplayed()
	return t.handOver(ctx, state.Last, next)
}

// handOver hands over what the log holds behind the last checkpoint, up to a sequence, or an error of next.
func (t *Applier) handOver(ctx context.Context, last uint64, next func(end events.Position) error) error {
	t.setReplaying(true)
	defer t.setReplaying(false)
	if err := t.cfg.Log.ReadTo(ctx, t.LastSequence()+1, last, t.replayer(ctx, t.Marks().Logged, next)); err != nil {
		return fmt.Errorf("replay: %w", err)
	}
	return nil
}

func (t *Applier) setReplaying(now bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pace.replaying = now
}

func (t *Applier) isReplaying() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pace.replaying
}

// replayer returns what takes the messages that continue previous, in order, unless next has an error.
func (t *Applier) replayer(ctx context.Context, previous events.Mark, next func(end events.Position) error) func(bus.Message) error {
	return func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			return fmt.Errorf("message %d of journal %s: %w", m.Sequence, t.cfg.Log.Name(), err)
		}
		if !message.Follows(previous) {
			return fmt.Errorf("message %d of journal %s does not continue %v: %w",
				m.Sequence, t.cfg.Log.Name(), previous.Position, ErrDiverged)
		}
		previous = message.Ends()
		if err := next(previous.Position); err != nil {
			return err
		}
		if err := t.Room(ctx, len(m.Data)); err != nil {
			return err
		}
		t.Logged(message, m.Sequence, len(m.Data))
		t.Return(len(m.Data))
		return nil
	}
}

// repair says what to do first about a journal that is not the one that a copy is of. Whoever holds
// the copy knows what else there is to choose from.
const repair = "bring back the newer files of the journal"

// lostTail says what a log lacks that ends before something else says that it reached.
func (t *trimmer) lostTail(ctx context.Context, state bus.State, said string, until events.Mark, sequence uint64) error {
	ends := "is empty"
	if state.Last >= state.First {
		if end, err := t.markAt(ctx, state.Last); err == nil {
			ends = fmt.Sprintf("ends at %v", end.Position)
		}
	}
	return fmt.Errorf("journal %s %s (message %d), but %s at %v (message %d): %w; %s",
		t.log.Name(), ends, state.Last, said, until.Position, sequence, ErrLostTail, repair)
}

// checkReplayed refuses a log whose message at seq, where it still holds one, is not
// the one that ends at mark: it was rolled back and went on otherwise. A replica that
// was filled by a first sync has no message yet.
func (t *trimmer) checkReplayed(ctx context.Context, state bus.State, seq uint64, mark events.Mark) error {
	if seq == 0 || seq < state.First {
		return nil
	}
	found, err := t.markAt(ctx, seq)
	switch {
	case err != nil:
		return err
	case !found.Same(mark):
		return fmt.Errorf("message %d of journal %s ends at %v (chain %v), where the copy here was checkpointed at %v (chain %v): %w; %s",
			seq, t.log.Name(), found.Position, found.Chain, mark.Position, mark.Chain, ErrDiverged, repair)
	}
	return nil
}
