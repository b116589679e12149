package bus

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"tidemark/events"
)

// Publish stores a fact and returns its sequence once it is durable. It waits at most [requestTimeout] for the
// acknowledgement, or [quorumTimeout] in a cluster. After [ErrFull] nothing was stored. After any other error,
// including that of ctx, the fact may or may not be stored.
func (b *Bus) Publish(ctx context.Context, stream string, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, nil)
}

// PublishAfter is Publish on the condition that the stream's last sequence is last, 0 for an empty stream. After
// [ErrOvertaken] another writer has published meanwhile, and nothing was stored.
func (b *Bus) PublishAfter(ctx context.Context, stream string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{last: last})
}

// PublishOver is Publish on the condition that the last message of the fact's subject has the sequence last, 0 for
// none. Otherwise it returns [ErrOvertaken].
func (b *Bus) PublishOver(ctx context.Context, stream string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{f.Subject(), last})
}

// PublishWhile is Publish on the condition that the last message of the given subject has the sequence last, 0 for
// none. Otherwise it returns [ErrOvertaken].
func (b *Bus) PublishWhile(ctx context.Context, stream, subject string, last uint64, f events.Fact) (uint64, error) {
	return b.publish(ctx, stream, f, &condition{subject, last})
}

// publish stores a fact and syncs it. The condition c may be nil.
func (b *Bus) publish(ctx context.Context, stream string, f events.Fact, c *condition) (uint64, error) {
	data, err := events.Marshal(f)
	if err != nil {
		return 0, err
	}
	// A full local disk blocks the publish only if there are no replicas. Otherwise the other servers store the fact,
	// and this node must be able to publish that its disk is full.
	if err := b.checkLogSpace(); err != nil && b.Replicas() == 1 {
		return 0, fmt.Errorf("publish %s: %w", f.Kind(), err)
	}
	seq, err := b.storeOne(ctx, stream, c, c.message(stream, f.Subject(), data))
	if err != nil {
		return 0, fmt.Errorf("publish %s: %w", f.Kind(), err)
	}
	if err := b.syncer.Sync(ctx, stream); err != nil {
		return 0, fmt.Errorf("publish %s: %w", f.Kind(), err)
	}
	return seq, nil
}

// storeOne stores a message, without a sync, and returns its sequence. c is the condition that m carries, or nil.
func (b *Bus) storeOne(ctx context.Context, stream string, c *condition, m *nats.Msg) (uint64, error) {
	if b.clustered() {
		return b.storeReplicated(ctx, stream, c, m)
	}
	ack, err := b.js.PublishMsg(ctx, m, jetstream.WithRetryAttempts(0))
	if err != nil {
		return 0, b.publishError(err)
	}
	return ack.Sequence, nil
}

// Send publishes a fact that is not stored, such as a heartbeat or a head. Nil does not mean that it was received.
func (b *Bus) Send(f events.Fact) error {
	data, err := events.Marshal(f)
	if err != nil {
		return err
	}
	if err := b.nc.Publish(f.Subject(), data); err != nil {
		return fmt.Errorf("send %s: %w", f.Kind(), err)
	}
	return nil
}

// PublishAll stores facts consecutively, on the condition that the stream's last sequence is last, and returns how many
// are durable. These are always a prefix of facts. If that is not all of them, the error belongs to the next fact, as
// PublishAfter would return it. The facts are in flight together and are synced once.
func (b *Bus) PublishAll(ctx context.Context, stream string, last uint64, facts []events.Fact) (stored int, err error) {
	publish := b.publishChained
	if b.clustered() {
		publish = b.publishBatches
	}
	stored, err = publish(ctx, stream, last, facts)
	if stored == 0 {
		return 0, err
	}
	if syncErr := b.syncer.Sync(ctx, stream); syncErr != nil {
		return 0, fmt.Errorf("publish %s: %w", facts[0].Kind(), syncErr)
	}
	return stored, err
}

// publishChained stores facts consecutively on a single server, after the sequence last, without syncing them. It
// returns how many leading facts are stored; err belongs to the next fact. Each message names the id of its
// predecessor, which a cluster cannot handle (see [Bus.publishBatches]).
func (b *Bus) publishChained(ctx context.Context, stream string, last uint64, facts []events.Fact) (stored int, err error) {
	answers, err := b.sendChained(stream, last, facts)
	for i, answer := range answers {
		if refused := awaitAck(ctx, answer); refused != nil {
			return i, fmt.Errorf("publish %s: %w", facts[i].Kind(), b.publishError(refused))
		}
	}
	return len(answers), err
}

// sendChained sends facts to be stored consecutively after the sequence last, and returns their pending
// acknowledgements without waiting for them. The error belongs to the first fact that was not sent.
//
// Each fact names the sequence that it expects to follow, but that alone is not enough. If another writer stores
// exactly one message first, the first fact is refused, yet the second fact finds the sequence that it expects. So each
// fact also has a unique id, and names the id of its predecessor.
func (b *Bus) sendChained(stream string, last uint64, facts []events.Fact) ([]jetstream.PubAckFuture, error) {
	answers := make([]jetstream.PubAckFuture, 0, len(facts))
	previousID := ""
	batch := nuid.Next()
	for i, f := range facts {
		data, err := events.Marshal(f)
		if err != nil {
			return answers, err
		}
		id := fmt.Sprintf("%s.%d", batch, i)
		opts := []jetstream.PublishOpt{
			jetstream.WithExpectStream(stream), jetstream.WithExpectLastSequence(last + uint64(i)),
			jetstream.WithMsgID(id), jetstream.WithRetryAttempts(0),
		}
		if previousID != "" {
			opts = append(opts, jetstream.WithExpectLastMsgID(previousID))
		}
		previousID = id
		answer, err := b.js.PublishMsgAsync(&nats.Msg{Subject: f.Subject(), Data: data}, opts...)
		if err != nil {
			return answers, fmt.Errorf("publish %s: %w", f.Kind(), err)
		}
		answers = append(answers, answer)
	}
	return answers, nil
}

// awaitAck waits for the acknowledgement of one message. The JetStream client ends the wait with an error after
// [requestTimeout].
func awaitAck(ctx context.Context, answer jetstream.PubAckFuture) error {
	select {
	case <-answer.Ok():
		return nil
	case err := <-answer.Err():
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
