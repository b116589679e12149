package bus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// pullBytes is how much a reader requests at a time by default. pullMessages bounds that for small messages: the client
// library keeps a slot for each message, in every reader, and the garbage collector scans the slots.
const (
	pullBytes    = 16 << 20
	pullMessages = 4096
)

// Message is one message of a stream. Data belongs to the receiver.
type Message struct {
	Sequence uint64 `json:"sequence"`
	Subject  string `json:"subject"`
	Data     []byte `json:"data"`
}

// Follow calls f with every message of a stream from sequence from on, in order and without gaps, and continues with
// new messages until ctx ends or f returns an error, which it returns. It waits for a server that is unavailable. It
// returns a [*GapError] if the stream begins after from or lacks a message, and [ErrNotFound] if the stream is gone.
func (b *Bus) Follow(ctx context.Context, stream string, from uint64, f func(Message) error) error {
	return b.follow(ctx, readSpec{stream: stream}, max(from, 1), f)
}

// readSpec identifies the stream that a reader reads, and how.
type readSpec struct {
	stream  string
	last    uint64    // the stream holds all messages up to here: one that does not arrive is missing
	created time.Time // when the stream was created; zero: unknown
	ahead   int       // bytes requested at a time; zero: the connection's default
}

// follow calls f with every message of the stream r.stream, starting at the sequence in from. It runs until ctx ends or
// an error is final. It restarts the reader if the reader is interrupted, or if a message that the stream holds does
// not arrive.
func (b *Bus) follow(ctx context.Context, r readSpec, from uint64, f func(Message) error) error {
	next := from
	for restarted := false; ; restarted = true {
		err := b.read(ctx, r, &next, restarted, f)
		var broken *brokenError
		switch {
		case errors.Is(err, errWindowUsed):
			err = nil
		case errors.Is(err, errSilent):
			err = retryWithoutQuorum(ctx, func() error { return b.checkStored(ctx, r.stream, next) })
		case errors.As(err, &broken):
			err = b.awaitStream(ctx, r, broken.cause)
		default:
			return err
		}
		if err != nil {
			return err
		}
	}
}

// brokenError means that the server or the link interrupted a running reader.
type brokenError struct{ cause error }

func (e *brokenError) Error() string { return e.cause.Error() }

// readRetryDelay is the wait before an interrupted reader restarts.
const readRetryDelay = 250 * time.Millisecond

// awaitStream waits until the stream of an interrupted reader can be read again, and then returns nil. cause is the
// error that interrupted the reader. It returns [ErrNotFound] if the stream was deleted, even if it was created again,
// because the new stream has other sequences. The client library would wait by itself, but it ignores cancellation and
// waits forever for a deleted stream.
func (b *Bus) awaitStream(ctx context.Context, r readSpec, cause error) error {
	stream := r.stream
	for {
		if !wait.Sleep(ctx, readRetryDelay) {
			return ctx.Err()
		}
		_, err := b.checkSameStream(ctx, r)
		switch {
		case err == nil, errors.Is(err, ErrNotFound):
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case b.nc.IsClosed():
			return fmt.Errorf("read stream %s: %w", stream, cause)
		}
		b.log.Debug("waiting for a stream", "stream", stream, "cause", cause, "error", err)
	}
}

// checkSameStream checks that the stream being read still exists. It returns [ErrNotFound] if it was deleted, or deleted and
// created again.
func (b *Bus) checkSameStream(ctx context.Context, r readSpec) (*jetstream.StreamInfo, error) {
	found, err := b.js.Stream(ctx, r.stream)
	switch {
	case err != nil:
		return nil, fmt.Errorf("read stream %s: %w", r.stream, streamError(err))
	case !r.created.IsZero() && !found.CachedInfo().Created.Equal(r.created):
		return nil, fmt.Errorf("read stream %s: it was deleted and created again: %w", r.stream, ErrNotFound)
	}
	return found.CachedInfo(), nil
}

// silenceTimeout is how long a reader waits for a message that the stream is known to hold, before it requests the
// message directly: JetStream skips unreadable messages, and reports nothing if that was the last one. When no message
// is due, it is how often a reader checks that its stream was not recreated: the client library would continue on the
// new stream, and wait for a sequence that may never come.
const silenceTimeout = 2 * time.Second

var errSilent = errors.New("nothing came")

// checkStored returns a [*GapError] if the stream has no message at a sequence. If the request for the message fails, it
// returns nil, so that the reader starts again.
func (b *Bus) checkStored(ctx context.Context, stream string, seq uint64) error {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return fmt.Errorf("read stream %s: %w", stream, streamError(err))
	}
	_, err = s.GetMsg(ctx, seq)
	switch {
	case err == nil:
		return nil
	case errors.Is(streamError(err), ErrNotFound):
		return &GapError{Stream: stream, Want: seq, Got: s.CachedInfo().State.LastSeq + 1}
	case ctx.Err() != nil:
		return ctx.Err()
	}
	b.log.Warn("retrying the lookup of a message", "stream", stream, "sequence", seq, "error", err)
	return nil
}

// read starts one reader, calls f with the messages from the sequence *next on, and advances *next.
//
// Three errors ask the caller to start another reader. errSilent means that a message that the stream is known to hold
// did not arrive. errWindowUsed means that the reader has used up its flow control window. A *brokenError means that
// the server or the link interrupted the reader. A failure to start counts as an interruption only if restarted says
// that an earlier reader has run.
func (b *Bus) read(ctx context.Context, r readSpec, next *uint64, restarted bool, f func(Message) error) error {
	stream := r.stream
	in, stop, err := b.startReader(ctx, r, *next)
	if err != nil {
		if restarted && ctx.Err() == nil {
			return &brokenError{err}
		}
		return fmt.Errorf("read stream %s: %w", stream, streamError(err))
	}
	defer stop()

	for ; ; *next++ {
		msg, err := b.nextMessage(ctx, in, r, *next)
		switch {
		case err == nil:
		case errors.Is(err, errSilent), errors.Is(err, errWindowUsed):
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		default:
			return &brokenError{err}
		}
		if msg.sequence != *next {
			return &GapError{Stream: stream, Want: *next, Got: msg.sequence}
		}
		if err := f(Message{*next, msg.subject, msg.data}); err != nil {
			return err
		}
	}
}

// consumerRetention is how long the server keeps a consumer that was not deleted because its reader's process or link
// died.
const consumerRetention = 30 * time.Second

// An in-process server cannot die or be cut off without its reader. So these timers, which would wake an idle process
// several times a second, can be slow. A consumer that disappears anyway is noticed later, so it is retained longer.
const (
	inProcessHeartbeatInterval = 30 * time.Second
	inProcessPullTimeout       = 10 * time.Minute
	inProcessConsumerRetention = time.Hour
)

// consume starts an ordered pull consumer, and returns its iterator and the number of messages already waiting. ahead
// is how many bytes to request at a time; zero is the bus's default. stop ends the iterator and deletes the consumer.
func (b *Bus) consume(
	ctx context.Context, stream string, ahead int, cfg jetstream.OrderedConsumerConfig,
) (it jetstream.MessagesContext, pending uint64, stop func(), err error) {
	cfg.InactiveThreshold = consumerRetention
	pulling := []jetstream.PullMessagesOpt{jetstream.PullMaxMessagesWithBytesLimit(pullMessages, cmp.Or(ahead, b.pullBytes))}
	if b.dial != nil {
		cfg.InactiveThreshold = inProcessConsumerRetention
		pulling = append(pulling, jetstream.PullHeartbeat(inProcessHeartbeatInterval), jetstream.PullExpiry(inProcessPullTimeout))
	}
	cons, err := b.js.OrderedConsumer(ctx, stream, cfg)
	if err != nil {
		return nil, 0, nil, err
	}
	if info := cons.CachedInfo(); info != nil {
		pending = info.NumPending
	}
	if it, err = cons.Messages(pulling...); err != nil {
		return nil, 0, nil, err
	}
	return it, pending, func() {
		it.Stop()
		b.deleteConsumer(ctx, stream, cons.CachedInfo())
	}, nil
}

// deleteConsumer deletes a reader's consumer. If that fails, the consumer expires.
func (b *Bus) deleteConsumer(ctx context.Context, stream string, info *jetstream.ConsumerInfo) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if info == nil || !b.nc.IsConnected() {
		return
	}
	if err := b.js.DeleteConsumer(ctx, stream, info.Name); err != nil {
		b.log.Debug("consumer not deleted", "stream", stream, "error", err)
	}
}

// nextMessage waits for the message with a sequence until ctx ends. It returns errSilent if the message is known to
// exist and does not arrive, and [ErrNotFound] if the stream was deleted or recreated.
func (b *Bus) nextMessage(ctx context.Context, in incoming, r readSpec, sequence uint64) (delivered, error) {
	stored := sequence <= r.last
	_, notified := in.(*roaming) // the kind of reader that is used in a cluster is notified when its stream is deleted
	mayBeReplacedUnnoticed := !r.created.IsZero() && !notified
	// Silence may mean a fault if the message is known to be stored, or if the stream could be recreated unnoticed. The
	// reader then waits in steps of silenceTimeout, and checks in between.
	for stored || mayBeReplacedUnnoticed {
		bounded, cancel := context.WithTimeout(ctx, silenceTimeout)
		msg, err := in.next(bounded)
		silent := err != nil && ctx.Err() == nil && bounded.Err() != nil
		cancel()
		if !silent {
			return msg, err
		}
		more, err := in.awaitInFlight(ctx)
		switch {
		case err != nil:
			return delivered{}, err
		case more:
			continue
		case stored:
			return delivered{}, errSilent
		}

		// Other errors of this check are left for the reader to detect.
		info, err := b.checkSameStream(ctx, r)
		switch {
		case errors.Is(err, ErrNotFound):
			return delivered{}, err
		case err == nil:
			// If the message exists by now, further silence must restart the reader, because the consumer may be gone. The
			// client library would not notice that: each wait is shorter than its heartbeat timeout.
			stored = sequence <= info.State.LastSeq
		}
	}
	return in.next(ctx)
}

var errReadEnough = errors.New("read enough")

// ReadTo calls f with every message from sequence from to sequence to, inclusive. The stream must hold them all: a
// message that does not arrive is a gap.
func (b *Bus) ReadTo(ctx context.Context, stream string, from, to uint64, f func(Message) error) error {
	return b.readTo(ctx, readSpec{stream: stream, last: to}, from, f)
}

// readTo calls f with every message whose sequence is at least from and at most r.last.
func (b *Bus) readTo(ctx context.Context, r readSpec, from uint64, f func(Message) error) error {
	if from > r.last {
		return nil
	}
	err := b.follow(ctx, r, max(from, 1), func(m Message) error {
		if err := f(m); err != nil {
			return err
		}
		if m.Sequence == r.last {
			return errReadEnough
		}
		return nil
	})
	if errors.Is(err, errReadEnough) {
		return nil
	}
	return err
}

// State describes a stream's contents.
type State struct {
	First    uint64    `json:"first"` // a sequence
	Last     uint64    `json:"last"`  // below First when it is empty
	Bytes    uint64    `json:"bytes"`
	MaxBytes uint64    `json:"max_bytes"`
	Since    time.Time `json:"since"` // when the first message was stored; zero when it is empty
	granted  uint64    // how much of MaxBytes is for history
}

// State requests a stream's state.
func (b *Bus) State(ctx context.Context, stream string) (State, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return State{}, fmt.Errorf("look at stream %s: %w", stream, streamError(err))
	}
	return stateOf(s.CachedInfo()), nil
}

func stateOf(info *jetstream.StreamInfo) State {
	state := State{
		First:    max(info.State.FirstSeq, 1), // a stream that never held anything reports 0
		Last:     info.State.LastSeq,
		Bytes:    info.State.Bytes,
		MaxBytes: uint64(max(info.Config.MaxBytes, 0)),
		granted:  grantedIn(info.Config),
	}
	if state.First <= state.Last {
		state.Since = info.State.FirstTime
	}
	return state
}

// Last returns the last message of a subject, or [ErrNotFound] if there is none. It does not find a fact that
// compaction has moved into a snapshot, so use [Bus.ReadFacts] for a compacted stream. The same holds for [Bus.Watch].
func (b *Bus) Last(ctx context.Context, stream, subject string) (Message, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return Message{}, fmt.Errorf("look at stream %s: %w", stream, streamError(err))
	}
	m, err := s.GetLastMsgForSubject(ctx, subject)
	if err != nil {
		return Message{}, fmt.Errorf("last message of %s: %w", subject, streamError(err))
	}
	return Message{m.Sequence, m.Subject, m.Data}, nil
}

// Matching returns, in order, the messages of a stream whose subjects match any of the filters. The parameter to is the
// last sequence to consider. Matching sends one request for each matching message, so it suits only filters that match
// few messages.
func (b *Bus) Matching(ctx context.Context, stream string, to uint64, filters ...string) ([]Message, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return nil, fmt.Errorf("look at stream %s: %w", stream, streamError(err))
	}
	var all []Message
	for _, filter := range filters {
		for from := uint64(1); from <= to; {
			m, err := s.GetMsg(ctx, from, jetstream.WithGetMsgSubject(filter))
			if errors.Is(err, jetstream.ErrMsgNotFound) {
				break
			}
			if err != nil {
				return nil, fmt.Errorf("next message of %s: %w", filter, streamError(err))
			}
			if m.Sequence > to {
				break
			}
			all = append(all, Message{m.Sequence, m.Subject, m.Data})
			from = m.Sequence + 1
		}
	}
	slices.SortFunc(all, func(a, b Message) int { return cmp.Compare(a.Sequence, b.Sequence) })
	return all, nil
}

// Streams returns the names of all streams, in no order.
func (b *Bus) Streams(ctx context.Context) ([]string, error) {
	return retried(ctx, b, "", func(ctx context.Context) ([]string, error) {
		names := b.js.StreamNames(ctx)
		var all []string
		for name := range names.Name() {
			all = append(all, name)
		}
		return all, names.Err()
	})
}

// streamError makes the error for a missing stream or message match [ErrNotFound], and returns others unchanged.
func streamError(err error) error {
	if errors.Is(err, jetstream.ErrStreamNotFound) || errors.Is(err, jetstream.ErrMsgNotFound) {
		return fmt.Errorf("%w: %w", ErrNotFound, err)
	}
	return err
}

// Newest calls f with the newest fact of each subject that matches filter, and returns.
func (b *Bus) Newest(ctx context.Context, stream, filter string, f func(events.Fact)) error {
	if b.clustered() { // without a quorum the watch would wait indefinitely, whereas this request fails
		if _, err := b.State(ctx, stream); err != nil {
			return err
		}
	}
	// The watch cancels itself as soon as it has caught up.
	watching, stop := context.WithCancel(ctx)
	defer stop()
	err := b.Watch(watching, stream, filter, stop, func(_ uint64, fact events.Fact) error {
		f(fact)
		return nil
	})
	if watching.Err() == nil { // the watch failed before that
		return err
	}
	return ctx.Err()
}

// Watch calls f with the newest fact of each subject that matches filter, and then with every new one, until ctx ends.
// caughtUp is called once, when f has seen all that was there at the start. It is for streams that keep the last
// message of each subject, whose sequences are not consecutive.
func (b *Bus) Watch(ctx context.Context, stream, filter string, caughtUp func(), f func(seq uint64, fact events.Fact) error) error {
	progress := b.newCatchUp(ctx, stream, filter, caughtUp)
	defer progress.stop()
	caughtUp = progress.done
	take := func(m delivered) error {
		defer progress.next.Store(m.sequence + 1)
		fact, err := events.Unmarshal(m.data)
		if err != nil {
			b.log.Error("skipping an unreadable message", "stream", stream, "subject", m.subject, "error", err)
			return nil
		}
		return f(m.sequence, fact)
	}
	if b.clustered() {
		return b.watchRoaming(ctx, stream, filter, caughtUp, take)
	}

	it, pending, stop, err := b.consume(ctx, stream, 0, jetstream.OrderedConsumerConfig{
		DeliverPolicy:  jetstream.DeliverLastPerSubjectPolicy,
		FilterSubjects: []string{filter},
	})
	if err != nil {
		return fmt.Errorf("watch %s: %w", filter, streamError(err))
	}
	defer stop()
	if pending == 0 {
		caughtUp()
	}
	for seen := uint64(1); ; seen++ {
		m, err := pulled{it}.next(ctx)
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return fmt.Errorf("watch %s: %w", filter, streamError(err))
		}
		if err := take(m); err != nil {
			return err
		}
		if seen == pending {
			caughtUp()
		}
	}
}
