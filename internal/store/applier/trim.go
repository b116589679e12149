package applier

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/bus"
)

// trimStep is how many bytes of entries must have become superfluous before a trim searches for its cut. A purge unlinks
// whole blocks of the stream, so smaller steps free nothing.
const trimStep = 16 << 20

// trimStepUrgent is trimStep while a writer waits for space in the log.
const trimStepUrgent = 1 << 20

// trimRetryDelay is the time between two trims on a disk that stays full. Waiting writers ask for one many times a second,
// and each search for the cut reads messages.
const trimRetryDelay = 10 * time.Second

// trimmer drops the oldest messages of the log. The messages themselves are the only index, so it finds the cut by
// bisection between the nearest landmarks. Where it can, it cuts at the start of a block file, which needs no search.
type trimmer struct {
	log     *bus.Log
	below   func() events.Position
	history func() (from events.Position, bytesMax uint64)
	// bytes is the history's byte count at the last cut, or where that cut would have been without retained history.
	bytes uint64
	// needed is what the followers needed at the last check, and retention the history that was wanted then.
	needed    events.Position
	retention retention
	// refused is when a full disk last prevented a trim.
	refused time.Time

	landmarks landmarks
}

// hasWork reports whether another trim may free something. That is so if, since the last trim, the followers have
// advanced, or the history (the old messages that are retained on request) is wanted to another extent or has outgrown
// its space.
func (t *trimmer) hasWork() bool {
	if t.below == nil {
		return false
	}
	return t.below() > t.needed || t.wantedRetention() != t.retention || t.log.Crowded()
}

// settled reports whether nothing more can be trimmed before the next checkpoint. That takes two things. No follower
// was before the committed mark at the last trim. And no old messages are retained as history, because how many of
// those may stay changes with time and with the free disk space.
func (t *trimmer) settled(committed events.Mark) bool {
	if t.below == nil {
		return true
	}
	return t.needed >= committed.Position && t.retention == (retention{}) && t.log.Kept() == 0
}

// trim deletes the oldest messages of the log: those that every follower has committed, and that lie at least
// [bus.TrimSlack] bytes before committed, this store's checkpoint. It spares the history, the old messages that
// [Config.History] asks to retain. If there is no history, it trims only if that frees at least step bytes, or a whole
// block file of the stream.
func (t *trimmer) trim(ctx context.Context, committed events.Mark, step uint64) error {
	if t.below == nil {
		return nil
	}
	if time.Since(t.refused) < trimRetryDelay && errors.Is(t.log.CheckSpace(diskspace.Recovery, 0), bus.ErrFull) {
		return nil
	}

	before := t.retention
	t.needed = t.below()
	t.retention = t.wantedRetention()
	hasHistory := t.retention.from != 0 || t.log.Kept() > 0
	changedOrUnwanted := t.retention != before || t.retention.from == 0
	urgent := hasHistory && (changedOrUnwanted || t.log.Crowded() || t.historyEstimated())
	if !urgent && committed.Bytes < t.bytes+bus.TrimSlack+step {
		return nil
	}

	limit := min(t.needed, committed.Position)
	unneeded := func(_ uint64, m events.Mark) bool {
		return m.Position <= limit && m.Bytes+bus.TrimSlack <= committed.Bytes
	}
	state, err := t.log.State(ctx)
	if err != nil {
		return err
	}
	first, end := t.landmarks.narrow(state.First, state.Last+1, unneeded)
	if hasHistory {
		return t.trimHistory(ctx, state, committed, unneeded)
	}

	// Cutting at the start of a block file saves the search, but leaves some megabytes. That will do if no writer waits for
	// space (the step is the normal one), and a landmark has moved first close to the exact cut.
	if step == trimStep && first > state.First {
		seq, ends, ok := t.log.FirstOfBlock(first)
		if ok && seq > state.First && unneeded(seq, ends) {
			return t.cut(ctx, seq, ends, committed)
		}
	}
	cut, err := t.search(ctx, first, end, nearEnd, unneeded)
	if err != nil || cut.previous.Bytes < t.bytes+step {
		return err
	}
	return t.cut(ctx, cut.seq, cut.previous, committed)
}

// drop deletes the messages whose sequences are lower than the sequence below. The caller guarantees that none of them
// ends after the mark reach. committed is this store's checkpoint. drop fails if the mark reach lies after that
// checkpoint, or after the position from which a follower needs the log. Every kind of trim goes through drop, so that
// this check covers them all.
func (t *trimmer) drop(ctx context.Context, below uint64, reach, committed events.Mark) error {
	if needed := min(t.needed, committed.Position); reach.Position > needed {
		return fault.New(fault.Internal, "broken invariant: a trim would reach %v, but the log is needed after %v", reach.Position, needed)
	}
	err := t.log.Trim(ctx, below)
	if !errors.Is(err, bus.ErrFull) {
		return err
	}
	t.refused = time.Now()
	// A trim inside a block file rewrites that file, for which the disk has no space. Deleting the whole block files
	// before it needs no space, and may free enough.
	if first, _, ok := t.log.FirstOfBlock(below); ok {
		if err := t.log.Trim(ctx, first); err != nil {
			return err
		}
	}
	return t.log.Trim(ctx, below)
}

// cut deletes the messages whose sequences are lower than below, in a log that retains no old messages as history.
// reach is the end of the last deleted message, or of the message after it. committed is the store's checkpoint.
func (t *trimmer) cut(ctx context.Context, below uint64, reach, committed events.Mark) error {
	if err := t.drop(ctx, below, reach, committed); err != nil {
		return err
	}
	t.bytes = reach.Bytes
	return t.log.Keep(ctx, 0, 0) // release any space still granted for history
}

// BetweenTrims calls f while no trim runs, and returns f's error. f receives the position where the log begins: the log
// has every entry after that position. If f registers a follower at or after that position, the next trim keeps the
// entries that this follower needs.
func (a *Applier) BetweenTrims(ctx context.Context, f func(begins events.Position) error) error {
	a.trimming.Lock()
	defer a.trimming.Unlock()
	begins, err := a.logStart(ctx)
	if err != nil {
		return err
	}
	return f(begins)
}

// LogStart returns the position after which the log is complete.
func (a *Applier) LogStart(ctx context.Context) (events.Position, error) {
	a.trimming.Lock()
	defer a.trimming.Unlock()
	return a.logStart(ctx)
}

// logStart returns the position after which the log has every entry. The caller holds a.trimming.
func (a *Applier) logStart(ctx context.Context) (events.Position, error) {
	logged := a.Marks().Logged.Position
	state, err := a.cfg.Log.State(ctx)
	if err != nil || state.Last < state.First {
		return logged, err
	}
	message, err := a.trimmer.messageAt(ctx, state.First)
	if err != nil {
		return 0, err
	}
	begins, _ := message.Continues()
	return begins, nil
}

// retention is a result of [Config.History].
type retention struct {
	from  events.Position
	bytes uint64
}

// wantedRetention returns what [Config.History] asks for now, or zero for no history.
func (t *trimmer) wantedRetention() retention {
	if t.history == nil {
		return retention{}
	}
	from, bytes := t.history()
	switch {
	case from == 0:
		return retention{}
	case bytes == 0:
		return retention{from: from, bytes: math.MaxUint64}
	default:
		return retention{from: from, bytes: bytes}
	}
}

// historyEstimated reports whether the size of the history is still only estimated, as it is after the log is opened.
func (t *trimmer) historyEstimated() bool { return t.log.Kept() > 0 && t.log.KeptBelow() == 0 }

// trimHistory trims a log that has a history: old messages that could be trimmed, but that [Config.History] asks to
// retain. unneeded reports whether a message could be trimmed. trimHistory deletes the part of the history that is no
// longer wanted or does not fit into its space, and tells the log how much history remains.
//
// A message that has become history remains history even if a returning follower needs it. Such a message is not
// trimmed, but it still does not count towards the log's limit, so it never makes writers wait.
func (t *trimmer) trimHistory(
	ctx context.Context, state bus.State, committed events.Mark, unneeded func(uint64, events.Mark) bool,
) error {
	if state.Last < state.First {
		return t.log.Keep(ctx, 0, 0)
	}
	sizes, err := t.newEstimator(ctx, state)
	if err != nil {
		return err
	}
	end, err := t.historyEnd(ctx, state, unneeded)
	if err != nil {
		return err
	}
	historyBytes := sizes.before(end)
	keptFrom := func(cut place) uint64 { return historyBytes - sizes.before(cut) }

	// Cut off what is older than the wanted history.
	cut, err := t.search(ctx, state.First, end.seq, nearFirst, func(seq uint64, m events.Mark) bool {
		return unneeded(seq, m) && (t.retention.from == 0 || m.Position < t.retention.from)
	})
	if err != nil {
		return err
	}

	// Cut further if the rest exceeds the space that it gets.
	granted, err := t.log.Grant(ctx, historyBytes, min(keptFrom(cut), t.retention.bytes))
	if err != nil {
		return err
	}
	if keptFrom(cut) > granted {
		further, err := t.search(ctx, cut.seq, end.seq, nearFirst, func(seq uint64, m events.Mark) bool {
			return unneeded(seq, m) && keptFrom(place{seq: seq + 1, previous: m})+events.MessageBytesMax > granted
		})
		if err != nil {
			return err
		}
		if further.seq > cut.seq {
			cut = further
		}
	}

	// After the log is opened, the size of its history is only an estimate. A larger estimate stays in force until the
	// followers are known. It also stays while the rest of the log exceeds the limit, because a follower then needs
	// messages that must have been history before.
	_, limit := t.log.Size()
	followersUnknown := t.needed == 0
	restExceedsLimit := limit > 0 && state.Bytes-historyBytes > limit
	keepEstimate := t.historyEstimated() && t.log.Kept() > historyBytes && (followersUnknown || restExceedsLimit)
	if cut.seq > state.First {
		if err := t.drop(ctx, cut.seq, cut.previous, committed); err != nil {
			return err
		}
	}
	if keepEstimate {
		return nil
	}
	t.bytes = max(t.bytes, end.previous.Bytes)
	return t.log.Keep(ctx, end.seq, keptFrom(cut))
}

// historyEnd returns where the log's history ends. The history is the old messages that could be trimmed, but are
// retained on request. It reaches up to the first later message for which the predicate unneeded is false.
func (t *trimmer) historyEnd(ctx context.Context, state bus.State, unneeded func(uint64, events.Mark) bool) (place, error) {
	known := min(max(state.First, t.log.KeptBelow()), state.Last+1) // the messages before it are history already
	end, err := t.search(ctx, known, state.Last+1, nearEnd, unneeded)
	if err == nil && end.seq == known && known > state.First { // the message before it was outside the search
		end.previous, _, err = t.probe(ctx, known-1)
	}
	return end, err
}

// sizeEstimator derives sizes in the log from marks, which count only the bytes of entries. The overhead is about the
// same for each message.
type sizeEstimator struct {
	state    bus.State
	last     events.Mark
	overhead float64 // bytes per message
}

// newEstimator returns an estimator of sizes within a log that is not empty. Marks count only the bytes of entries, so
// the estimator needs the average overhead of a message. That follows from the log's total size and the marks of its
// first and last messages.
func (t *trimmer) newEstimator(ctx context.Context, state bus.State) (sizeEstimator, error) {
	first, firstBytes, err := t.probe(ctx, state.First)
	if err != nil {
		return sizeEstimator{}, err
	}
	last, _, err := t.probe(ctx, state.Last)
	content := uint64(firstBytes) + last.Bytes - first.Bytes // the first message, and the entries after it
	overhead := state.Bytes - min(state.Bytes, content)
	messages := state.Last + 1 - state.First
	return sizeEstimator{state: state, last: last, overhead: float64(overhead) / float64(messages)}, err
}

// before returns how many bytes of the log lie before a place.
func (s sizeEstimator) before(p place) uint64 {
	if p.seq <= s.state.First {
		return 0
	}
	messagesAfter := s.state.Last + 1 - p.seq
	after := s.last.Bytes - p.previous.Bytes + uint64(s.overhead*float64(messagesAfter))
	return s.state.Bytes - min(s.state.Bytes, after)
}

// A landmark is recorded for every landmarkBytes of entries, and landmarksMax of them are retained.
const (
	landmarkBytes = 512 << 10
	landmarksMax  = 8 << 10
)

// landmarks is a sparse index of recently applied messages. The server reads a whole block for each message that a
// search probes, and the trim after each checkpoint would probe some twenty. Landmarks only narrow the search: the
// log's own messages decide where to trim.
type landmarks struct {
	mu  sync.Mutex
	all []landmark // in the log's order; guarded by mu
}

type landmark struct {
	seq  uint64
	ends events.Mark
}

// record remembers where the applied message at seq ends, as a landmark that shortens later searches of the log. It
// does nothing unless landmarkBytes of entries have passed since the last landmark. Calls must be in log order.
func (l *landmarks) record(seq uint64, ends events.Mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.all); n > 0 && ends.Bytes < l.all[n-1].ends.Bytes+landmarkBytes {
		return
	}
	excess := max(0, len(l.all)+1-landmarksMax) // the oldest are dropped
	l.all = append(l.all[excess:], landmark{seq, ends})
}

// narrow shortens the range of sequences [first, end) in which to search for the first message for which the predicate
// before is false. It tests the predicate on the landmarks, which are remembered ends of some messages, and so reads
// nothing from the log. It also forgets the landmarks below first.
func (l *landmarks) narrow(first, end uint64, before func(seq uint64, ends events.Mark) bool) (uint64, uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = slices.DeleteFunc(l.all, func(m landmark) bool { return m.seq < first })
	for _, m := range l.all {
		if m.seq >= end || !before(m.seq, m.ends) {
			return first, min(m.seq, end)
		}
		first = m.seq
	}
	return first, end
}
