package applier

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/memory"
	"tidemark/internal/stream/bus"
)

// Replay reads the log from the store's last checkpoint to its current end, and queues every message to be applied.
// Each message must continue the one before it. Replay returns when the last message is queued. The log may have been
// trimmed exactly up to the checkpoint. If the log ends before the checkpoint, or before the message that the store has
// recorded as durable, it has lost acknowledged messages, and Replay fails with [ErrLostTail].
func (a *Applier) Replay(ctx context.Context) error {
	state, err := a.cfg.Log.State(ctx)
	if err != nil {
		return err
	}
	marks := a.Marks()
	start := a.LastSequence() + 1
	safe, safeSeq := a.cfg.Store.Markers().RecordedSafe()
	switch {
	case state.Last+1 < start:
		return a.trimmer.lostTail(ctx, state, "the copy here was checkpointed", marks.Logged, start-1)
	case state.Last < safeSeq:
		return a.trimmer.lostTail(ctx, state, "it was known to be safe", safe, safeSeq)
	}
	if err := a.trimmer.checkReplayed(ctx, state, start-1, marks.Logged); err != nil {
		return err
	}
	if err := a.replayUpTo(ctx, state.Last, func(events.Position) error { return nil }); err != nil {
		return err
	}
	a.finishReplay(true) // the whole log was read
	return nil
}

// Salvage is [Applier.Replay] for a log that lacks messages or holds foreign ones. It queues the messages that continue
// the last checkpoint, and returns the error that stopped it before the log's end. It calls next with the end of each
// message before queueing it, and stops if that fails.
func (a *Applier) Salvage(ctx context.Context, next func(end events.Position) error) error {
	state, err := a.cfg.Log.State(ctx)
	if err != nil {
		return err
	}
	err = a.replayUpTo(ctx, state.Last, next)
	// A stale state of the log may end before the checkpoint, so the applier's own last sequence is compared with the
	// last sequence that the store has recorded as durable.
	whole := err == nil && a.LastSequence() >= a.knownSafe
	a.finishReplay(whole)
	return err
}

// checkRecovered tells the store that its recovery from an unclean stop is over, once every message that it may have
// applied before the stop has been applied again. mu is held, so the store is told before [Applier.AwaitReplayed]
// returns.
func (a *Applier) checkRecovered() {
	if a.recovers && a.drained(a.replayTo) {
		a.recovers = false
		a.cfg.Store.FinishRecovery()
	}
}

// replayUpTo queues the log's messages after the last checkpoint, up to the sequence last. Before it queues a message,
// it calls the callback next with the position at which the message ends, and stops if that call fails.
func (a *Applier) replayUpTo(ctx context.Context, last uint64, next func(end events.Position) error) error {
	if last > a.LastSequence() {
		turn, err := a.cfg.Log.Memory().Turns(memory.Replay).Take(ctx)
		if err != nil {
			return fmt.Errorf("replay: %w", err)
		}
		defer turn.End()
	}
	a.setReplaying(true)
	defer a.setReplaying(false)
	from := a.LastSequence() + 1
	queue := a.replayCallback(ctx, a.Marks().Logged, next)
	if err := a.cfg.Log.ReadTo(ctx, from, last, queue); err != nil {
		return fmt.Errorf("replay: %w", err)
	}
	return nil
}

func (a *Applier) setReplaying(now bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pacer.replaying = now
}

func (a *Applier) isReplaying() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.pacer.replaying
}

// replayCallback returns the function that a replay calls with each message of the log. That function checks that the
// message continues the one before it; the first message must continue the mark previous. It then calls the callback
// next with the position at which the message ends, and queues the message unless that call fails.
func (a *Applier) replayCallback(
	ctx context.Context, previous events.Mark, next func(end events.Position) error,
) func(bus.Message) error {
	return func(m bus.Message) error {
		message, err := events.DecodeJournal(m.Data)
		if err != nil {
			return fmt.Errorf("message %d of journal %s: %w", m.Sequence, a.cfg.Log.Name(), err)
		}
		if !message.Follows(previous) {
			return fmt.Errorf("message %d of journal %s does not continue %v: %w",
				m.Sequence, a.cfg.Log.Name(), previous.Position, ErrDiverged)
		}
		previous = message.Ends()
		if err := next(previous.Position); err != nil {
			return err
		}
		a.cfg.Log.Memory().MakeRoom(0) // the NATS server takes memory too, as it loads the log's blocks
		if err := a.Reserve(ctx, len(m.Data)); err != nil {
			return err
		}
		a.Logged(message, m.Sequence, len(m.Data))
		a.Release(len(m.Data))
		return nil
	}
}

// repairHint is the first remedy for a journal that does not match its store. The host adds the alternatives.
const repairHint = "bring back the newer files of the journal"

// lostTail returns the error for a log that has lost its newest messages: the log is known to have reached the mark
// until, in the message with the given sequence, but it ends earlier now. evidence is the phrase of the error that says
// how that is known, such as "it was known to be safe".
func (t *trimmer) lostTail(ctx context.Context, state bus.State, evidence string, until events.Mark, sequence uint64) error {
	ends := "is empty"
	if state.Last >= state.First {
		if end, err := t.markAt(ctx, state.Last); err == nil {
			ends = fmt.Sprintf("ends at %v", end.Position)
		}
	}
	return fmt.Errorf("journal %s %s (message %d), but %s at %v (message %d): %w; %s",
		t.log.Name(), ends, state.Last, evidence, until.Position, sequence, ErrLostTail, repairHint)
}

// checkReplayed checks that the log agrees with the store's checkpoint, which is at mark and at the sequence seq. If
// the message at seq ends at another mark, the log was rolled back and continued differently, and the result is
// [ErrDiverged]. There is nothing to check if that message has been trimmed, or if seq is zero, as in a store that a
// first sync has just filled.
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
			seq, t.log.Name(), found.Position, found.Chain, mark.Position, mark.Chain, ErrDiverged, repairHint)
	}
	return nil
}
