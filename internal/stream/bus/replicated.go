package bus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"tidemark/events"
)

// Writing to a cluster. An acknowledgement can always be trusted. A missing reply proves nothing: the message may be
// stored, now or later. A refusal proves little: it may come from a leader that was replaced, or be caused by a message
// that is never committed. So the same message is resent until it is acknowledged, or the stream holds a message that
// rules it out.

// electionTimeout is how long a leader election may leave an append unanswered.
const electionTimeout = 4 * time.Second

// staleTimeout is how long a replaced leader may pass for the current one. When it wakes from a pause, it reads the
// replies that its followers sent before the pause, and takes them for a new contact. That lasts for contactTimeout, and
// longer on a busy machine. Neither depends on the site's failure timeout.
const staleTimeout = 3 * contactTimeout

// appendReplicated stores a message after the sequence last in a replicated stream. It resends the message until the
// message is known to be stored or refused. The expected sequence keeps a resent message from being stored twice. If
// ctx ends or the connection is closed first, it returns [ErrUndecided]. So it does if the message after last stays
// unreadable and cannot have been removed, because that message may be its own.
func (l *Log) appendReplicated(ctx context.Context, subject string, data []byte, last uint64) error {
	defer l.pendingSince.Store(nil)
	began := time.Now()
	mayBeStored := false
	var firstDenial time.Time
	l.pendingSince.Store(&began)
	send := func(ctx context.Context) error {
		err := l.appendOnce(ctx, subject, data, last)
		switch {
		case noResponders(err):
			err = l.bus.explainNoResponders(ctx, l.name)
		case unsettled(err): // the next attempt decides
		case errors.Is(err, ErrOvertaken):
			err = l.checkRefusal(ctx, data, last)
		case errors.Is(err, ErrFull) && mayBeStored: // an earlier attempt may have stored the message
			if stored, lookupErr := l.isStored(ctx, last+1, data); stored || lookupErr != nil {
				err = lookupErr
			}
		}
		mayBeStored = true
		switch {
		case !errors.Is(err, errDenied):
			firstDenial = time.Time{}
		case firstDenial.IsZero():
			firstDenial = time.Now()
		case time.Since(firstDenial) >= l.staleTimeout: // no replaced leader answers for so long
			return fmt.Errorf("%w: the leader cannot read message %d", ErrUndecided, last+1)
		}
		return err
	}

	err := l.bus.retryUntilSettled(ctx, l.name, send)
	for errors.Is(err, ErrRolledBack) {
		if err = l.confirmLastAppend(ctx, last); err != nil {
			break
		}
		err = l.bus.retryUntilSettled(ctx, l.name, send)
	}
	switch {
	case err == nil:
		l.lastAppend.Store(&appended{sequence: last + 1, sum: xxhash.Sum64(data)})
	case unsettled(err), errors.Is(err, nats.ErrConnectionClosed):
		return fmt.Errorf("%w: %w", ErrUndecided, err)
	}
	return err
}

// appended identifies a message that a replicated stream has acknowledged.
type appended struct {
	sequence uint64
	sum      uint64 // of its data
}

// confirmLastAppend examines a reply that the stream ends before the sequence last. It returns nil if the reply was
// stale, and [ErrRolledBack] unless it can prove that.
//
// The proof is this log's own message at last. A stream that merely reaches last again proves nothing: it may have lost
// that message, and another writer may have continued it. An append would then join two histories.
func (l *Log) confirmLastAppend(ctx context.Context, last uint64) error {
	own := l.lastAppend.Load()
	if own == nil || own.sequence != last {
		return ErrRolledBack
	}
	began := time.Now()
	return l.bus.retryUntilSettled(ctx, l.name, func(ctx context.Context) error {
		mayBeStale := time.Since(began) < l.staleTimeout
		m, err := l.stream.GetMsg(ctx, last)
		missing := errors.Is(err, jetstream.ErrMsgNotFound)
		switch {
		case missing && mayBeStale:
			return errUnsettled
		case missing:
			return ErrRolledBack
		case err != nil:
			return streamError(err)
		case xxhash.Sum64(m.Data) != own.sum:
			return ErrRolledBack
		}
		return nil
	})
}

// explainNoResponders finds out why no server was listening for a publish to a stream. It returns [ErrNotFound] if the
// stream was deleted. If the stream exists, it was only between two leaders, and the result is an error that makes the
// caller retry (see [unsettled]).
func (b *Bus) explainNoResponders(ctx context.Context, stream string) error {
	if _, err := b.State(ctx, stream); err != nil {
		return err
	}
	return errUnsettled
}

// checkRefusal examines an append of data after the sequence last that the stream has refused. It returns nil if the
// message after last is data itself, which an earlier attempt has stored. It returns [ErrOvertaken] if another message
// is there. Other errors are those of [Bus.messageAfter].
func (l *Log) checkRefusal(ctx context.Context, data []byte, last uint64) error {
	m, err := l.bus.messageAfter(ctx, l.name, last)
	if err == nil && !bytes.Equal(m.Data, data) {
		return ErrOvertaken
	}
	return err
}

// messageAfter returns the message at the sequence last+1, which is the reason why the stream has refused an append
// after last. It returns errUnsettled if that message is not committed yet, and errDenied if the stream counts it but
// does not deliver it. Both ask for a retry. It returns [ErrOvertaken] if the message has been removed since, and
// [ErrRolledBack] if the stream ends even before last.
func (b *Bus) messageAfter(ctx context.Context, stream string, last uint64) (*jetstream.RawStreamMsg, error) {
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return nil, streamError(err)
	}
	state := s.CachedInfo().State
	switch {
	case state.LastSeq < last:
		return nil, ErrRolledBack
	case state.LastSeq == last:
		return nil, errUnsettled
	}

	m, err := s.GetMsg(ctx, last+1)
	missing := errors.Is(err, jetstream.ErrMsgNotFound)
	mayBeRemoved := state.FirstSeq > last+1 || state.NumDeleted > 0
	switch {
	case missing && mayBeRemoved:
		return nil, ErrOvertaken
	case missing:
		return nil, errDenied
	}
	return m, streamError(err)
}

// condition is the last sequence that a stream or subject must have for a message to be stored.
type condition struct {
	subject string // the subject that last refers to; empty: the whole stream
	last    uint64
}

// streamMsg returns a message that stores data in a stream.
func streamMsg(stream, subject string, data []byte) *nats.Msg {
	return &nats.Msg{Subject: subject, Data: data, Header: nats.Header{jetstream.ExpectedStreamHeader: {stream}}}
}

// message returns a message that the stream stores only if the condition holds. With a nil condition, the message is
// stored unconditionally.
func (c *condition) message(stream, subject string, data []byte) *nats.Msg {
	m := streamMsg(stream, subject, data)
	switch {
	case c == nil:
	case c.subject == "":
		m.Header.Set(jetstream.ExpectedLastSeqHeader, strconv.FormatUint(c.last, 10))
	default:
		m.Header.Set(jetstream.ExpectedLastSubjSeqHeader, strconv.FormatUint(c.last, 10))
		if c.subject != subject {
			m.Header.Set(jetstream.ExpectedLastSubjSeqSubjHeader, c.subject)
		}
	}
	return m
}

// conflictingMessage returns the message because of which a stream has refused a conditional publish. It returns
// errUnsettled, which asks for a retry, if no such message is committed yet, and [ErrOvertaken] if the message has been
// removed since. For a condition on the whole stream, the errors are those of [Bus.messageAfter].
func (b *Bus) conflictingMessage(ctx context.Context, stream string, cond *condition) (*jetstream.RawStreamMsg, error) {
	if cond.subject == "" {
		return b.messageAfter(ctx, stream, cond.last)
	}
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return nil, streamError(err)
	}
	m, err := s.GetLastMsgForSubject(ctx, cond.subject)
	none := errors.Is(err, jetstream.ErrMsgNotFound)
	conditionHolds := (none && cond.last == 0) || (err == nil && m.Sequence == cond.last)
	switch {
	case conditionHolds: // the message that caused the refusal is not committed
		return nil, errUnsettled
	case none:
		return nil, ErrOvertaken
	}
	return m, streamError(err)
}

// storeReplicated stores messages in a replicated stream, all or none of them, and returns the sequence of the first
// message. cond is the condition that the first message carries in its headers, or nil. The messages may have to be
// resent. So the first message gets a unique id, by which the stream detects a duplicate even if other messages have
// followed.
func (b *Bus) storeReplicated(ctx context.Context, stream string, cond *condition, messages ...*nats.Msg) (seq uint64, err error) {
	id := nuid.Next()
	messages[0].Header.Set(jetstream.MsgIDHeader, id)
	err = b.retryBounded(ctx, stream, func(ctx context.Context) error {
		ack, err := b.sendAtomic(ctx, messages)
		code := codeOf(err)
		conflict := cond != nil && (code == codeWrongLastSequence || code == codeSameIDInBatch)
		switch {
		case err == nil:
			seq = ack.Sequence + 1 - uint64(len(messages)) // the acknowledgement is that of the last message
			return nil
		case noResponders(err):
			return b.explainNoResponders(ctx, stream)
		case !conflict:
			return err
		}

		// The conflicting message is either another writer's, or this one from an earlier attempt.
		m, err := b.conflictingMessage(ctx, stream, cond)
		switch {
		case errors.Is(err, ErrRolledBack):
			return ErrOvertaken
		case err != nil:
			return err
		case m.Header.Get(jetstream.MsgIDHeader) != id:
			return ErrOvertaken
		}
		seq = m.Sequence
		return nil
	})
	return seq, b.publishError(err)
}

// The headers of an atomic batch.
const (
	batchHeader       = "Nats-Batch-Id"
	batchNumberHeader = "Nats-Batch-Sequence"
	batchCommitHeader = "Nats-Batch-Commit"
)

// sendAtomic sends one message, or several as an atomic batch, and returns the acknowledgement of the last.
func (b *Bus) sendAtomic(ctx context.Context, messages []*nats.Msg) (*jetstream.PubAck, error) {
	final := messages[len(messages)-1]
	if len(messages) > 1 {
		batch := nuid.Next()
		final.Header.Set(batchCommitHeader, "1")
		for i, m := range messages {
			m.Header.Set(batchHeader, batch)
			m.Header.Set(batchNumberHeader, strconv.Itoa(i+1))
			if m == final {
				break
			}
			if err := b.nc.PublishMsg(m); err != nil {
				return nil, err
			}
		}
	}
	return b.js.PublishMsg(ctx, final, jetstream.WithRetryAttempts(0))
}

// batchMax is how many messages go into one atomic batch. The server accepts a thousand.
const batchMax = 500

// publishBatches stores facts consecutively in a replicated stream, after the sequence last, without syncing them. It
// returns how many leading facts are stored; err belongs to the next fact.
//
// On a single server, each message names the id of its predecessor to keep the order. That is not possible here: a
// replicated stream that has once refused such a message never replies again. So the facts go in atomic batches, or one
// by one if the stream does not allow batches.
func (b *Bus) publishBatches(ctx context.Context, stream string, last uint64, facts []events.Fact) (stored int, err error) {
	var cfg jetstream.StreamConfig
	if len(facts) > 1 {
		s, err := b.js.Stream(ctx, stream)
		if err != nil {
			return 0, fmt.Errorf("publish %s: %w", facts[0].Kind(), streamError(err))
		}
		cfg = s.CachedInfo().Config
	}
	for stored < len(facts) {
		after := &condition{last: last + uint64(stored)}
		messages, err := batchOf(stream, cfg, after, facts[stored:])
		if err != nil {
			return stored, err
		}
		if _, err := b.storeReplicated(ctx, stream, after, messages...); err != nil {
			return stored, fmt.Errorf("publish %s: %w", facts[stored].Kind(), err)
		}
		stored += len(messages)
	}
	return stored, nil
}

// batchOf returns the messages for as many leading facts as can go in one atomic batch, and always at least one. The
// first message carries the condition after.
//
// A fact whose subject might not belong to the stream goes alone. Inside a batch it would just be missing, and the
// server would report the same error as for a batch that an election has interrupted, which is retried.
func batchOf(stream string, cfg jetstream.StreamConfig, after *condition, facts []events.Fact) ([]*nats.Msg, error) {
	data, err := events.Marshal(facts[0])
	if err != nil {
		return nil, err
	}
	messages := []*nats.Msg{after.message(stream, facts[0].Subject(), data)}
	fits := func(f events.Fact) bool {
		return cfg.AllowAtomicPublish && slices.ContainsFunc(cfg.Subjects, func(subjects string) bool {
			prefix, wild := strings.CutSuffix(subjects, ">")
			return wild && strings.HasPrefix(f.Subject(), prefix)
		})
	}
	if !fits(facts[0]) {
		return messages, nil
	}
	for _, f := range facts[1:min(len(facts), batchMax)] {
		data, err := events.Marshal(f)
		if err != nil || !fits(f) {
			break // f begins the next batch, which returns its error
		}
		messages = append(messages, streamMsg(stream, f.Subject(), data))
	}
	return messages, nil //nolint:nilerr // see above
}
