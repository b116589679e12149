package applier

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/memory"
	"tidemark/internal/stream/bus"
)

// Replay reads the log from the last checkpoint to its current end, and queues every message. Each must continue the
// one before. It returns when the last one is queued. The log may have been trimmed exactly up to the checkpoint. A log
// that ends before the checkpoint, or before the store's safe marker, has lost acknowledged messages and is rejected.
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
	a.finishReplay(true)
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
	whole := err == nil && a.LastSequence() >= a.knownSafe // a stale state may end before the checkpoint
	a.finishReplay(whole)
	return err
}

// checkRecovered ends the store's recovery once everything that it may have applied before is applied again. mu is
// held, so that happens before [Applier.AwaitReplayed] returns.
func (a *Applier) checkRecovered() {
	if a.recovers && a.drained(a.replayTo) {
		a.recovers = false
		a.cfg.Store.FinishRecovery()
	}
}

// replayUpTo queues the log's messages after the last checkpoint, up to the sequence last or an error of next.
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

// replayCallback returns a callback that checks that each message continues the one before, starting at previous, calls
// next with its end, and queues it.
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
		a.cfg.Log.Memory().MakeRoom(0) // the server loads the log's blocks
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

// lostTail returns the error for a log that ends before the mark until, which it is known to have reached. evidence is
// the phrase that explains how that is known.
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

// checkReplayed rejects a log whose message at seq, if it still has one, does not end at mark: the log was rolled back
// and continued differently. A store that was filled by a first sync has no message yet.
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
