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

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"tidemark/events"
)

// Writing to a cluster. An acknowledgement is always true. Silence says nothing: the message may be stored, or come
// later. A refusal says little: it may be of a leader that was replaced, or because of a message that is never
// agreed on. So the same message is sent until it is acknowledged, or the stream holds what rules it out.

// electionTime is how long an append may go unanswered because a leader is elected.
const electionTime = 4 * time.Second

// appendAgreed is [Log.Append] in a cluster.
func (l *Log) appendAgreed(ctx context.Context, subject string, data []byte, last uint64) error {
	defer l.waiting.Store(nil)
	began, doubt := time.Now(), false
	l.waiting.Store(&began)
	err := l.bus.cluster.insist(ctx, l.name, func(ctx context.Context) error {
		err := l.appendOnce(ctx, subject, data, last)
		switch {
		case unheard(err):
			err = l.bus.cluster.whyUnheard(ctx, l.name)
		case unsettled(err):
		case errors.Is(err, ErrOvertaken):
			err = l.whyRefused(ctx, data, last)
		case errors.Is(err, ErrFull) && doubt:
			if stored, lookErr := l.stores(ctx, last+1, data); stored || lookErr != nil {
				err = lookErr
			}
		}
		doubt = true
		return err
	})
	if unsettled(err) || errors.Is(err, nats.ErrConnectionClosed) {
		return fmt.Errorf("%w: %w", ErrUndecided, err)
	}
	return err
}

// whyUnheard tells a stream that was deleted from one that is between two leaders.
func (c *cluster) whyUnheard(ctx context.Context, stream string) error {
	if _, err := c.bus.State(ctx, stream); err != nil {
		return err
	}
	return errUnsettled
}

// whyRefused returns nil if an append behind last was refused because an earlier try of it is stored.
func (l *Log) whyRefused(ctx context.Context, data []byte, last uint64) error {
	m, err := l.bus.cluster.behind(ctx, l.name, last)
	if err == nil && !bytes.Equal(m.Data, data) {
		return ErrOvertaken
	}
	return err
}

// behind returns the message because of which a stream has refused one that was to follow last: errUnsettled if
// there is none yet, [ErrOvertaken] if there is none any more, [ErrRolledBack] if not even last is there.
func (c *cluster) behind(ctx context.Context, stream string, last uint64) (*jetstream.RawStreamMsg, error) {
	s, err := c.bus.js.Stream(ctx, stream)
	if err != nil {
		return nil, streamError(err)
	}
	switch end := s.CachedInfo().State.LastSeq; {
	case end < last:
		return nil, ErrRolledBack
	case end == last:
		return nil, errUnsettled
	}
	m, err := s.GetMsg(ctx, last+1)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return nil, ErrOvertaken
	}
	return m, streamError(err)
}

// condition is what a stream must end with for a message to be stored.
type condition struct {
	subject string // whose last message counts; empty: the stream's
	last    uint64
}

// plain returns what stores data in a stream.
func plain(stream, subject string, data []byte) *nats.Msg {
	return &nats.Msg{Subject: subject, Data: data, Header: nats.Header{jetstream.ExpectedStreamHeader: {stream}}}
}

// message is plain on the condition, unless that is nil.
func (c *condition) message(stream, subject string, data []byte) *nats.Msg {
	m := plain(stream, subject, data)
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

// breaker returns the message that breaks a condition, with the errors of [cluster.behind].
func (c *cluster) breaker(ctx context.Context, stream string, cond *condition) (*jetstream.RawStreamMsg, error) {
	if cond.subject == "" {
		return c.behind(ctx, stream, cond.last)
	}
	s, err := c.bus.js.Stream(ctx, stream)
	if err != nil {
		return nil, streamError(err)
	}
	m, err := s.GetLastMsgForSubject(ctx, cond.subject)
	switch none := errors.Is(err, jetstream.ErrMsgNotFound); {
	case none && cond.last == 0, err == nil && m.Sequence == cond.last:
		return nil, errUnsettled
	case none:
		return nil, ErrOvertaken
	}
	return m, streamError(err)
}

// store stores messages in a cluster, all or none and once, and returns the sequence of the first, which carries
// the condition. That one gets an id, by which the stream knows it when it comes again, however many have followed.
func (c *cluster) store(ctx context.Context, stream string, cond *condition, messages ...*nats.Msg) (seq uint64, err error) {
	id := nuid.Next()
	messages[0].Header.Set(jetstream.MsgIDHeader, id)
	err = c.patiently(ctx, stream, func(ctx context.Context) error {
		ack, err := c.sendAtOnce(ctx, messages)
		switch code := codeOf(err); {
		case err == nil:
			seq = ack.Sequence + 1 - uint64(len(messages))
			return nil
		case unheard(err):
			return c.whyUnheard(ctx, stream)
		case cond == nil || code != codeWrongLastSequence && code != codeSameIDInBatch:
			return err
		}
		m, err := c.breaker(ctx, stream, cond)
		switch {
		case errors.Is(err, ErrRolledBack), err == nil && m.Header.Get(jetstream.MsgIDHeader) != id:
			return ErrOvertaken
		case err == nil:
			seq = m.Sequence
		}
		return err
	})
	return seq, c.bus.publishError(err)
}

// The headers of an atomic batch.
const (
	batchHeader       = "Nats-Batch-Id"
	batchNumberHeader = "Nats-Batch-Sequence"
	batchCommitHeader = "Nats-Batch-Commit"
)

// sendAtOnce sends one message, or several as an atomic batch, and returns the answer to the last.
func (c *cluster) sendAtOnce(ctx context.Context, messages []*nats.Msg) (*jetstream.PubAck, error) {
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
			if err := c.bus.nc.PublishMsg(m); err != nil {
				return nil, err
			}
		}
	}
	return c.bus.js.PublishMsg(ctx, final, jetstream.WithRetryAttempts(0))
}

// batchMax is how many messages go into one atomic batch. The server takes a thousand.
const batchMax = 500

// publishAll is [Bus.PublishAll] in a cluster. There no message may name the id of the one before it: a
// replicated stream that has once refused such a message never answers again. So the facts go in atomic batches,
// or one by one where the stream takes none.
func (c *cluster) publishAll(ctx context.Context, stream string, last uint64, facts []events.Fact) (stored int, err error) {
	var cfg jetstream.StreamConfig
	if len(facts) > 1 {
		s, err := c.bus.js.Stream(ctx, stream)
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
		if _, err := c.store(ctx, stream, after, messages...); err != nil {
			return stored, fmt.Errorf("publish %s: %w", facts[stored].Kind(), err)
		}
		stored += len(messages)
	}
	return stored, nil
}

// batchOf returns the messages of the first facts, as many as a stream can be sent at once. A fact that it is not sure
// to take goes alone: a batch of which a part is missing looks like one that met an election.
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
			break // it is the first of the next batch
		}
		messages = append(messages, plain(stream, f.Subject(), data))
	}
	return messages, nil //nolint:nilerr // see above
}
