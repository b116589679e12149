package bus

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"tidemark/events"
)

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

// publishChained is for a single server only, see [Bus.publishBatches].
func (b *Bus) publishChained(ctx context.Context, stream string, last uint64, facts []events.Fact) (stored int, err error) {
	answers, err := b.sendChained(stream, last, facts)
	for i, answer := range answers {
		if refused := awaitAck(ctx, answer); refused != nil {
			return i, fmt.Errorf("publish %s: %w", facts[i].Kind(), b.publishError(refused))
		}
	}
	return len(answers), err
}

// sendChained sends facts without waiting for acknowledgements. The error belongs to the first fact that was not sent.
//
// An expected sequence on each fact is not enough: if another writer gets one message in first, the second fact finds
// the sequence that it expects. So each fact also has a unique id, and names the id of its predecessor.
func (b *Bus) sendChained(stream string, last uint64, facts []events.Fact) ([]jetstream.PubAckFuture, error) {
	answers := make([]jetstream.PubAckFuture, 0, len(facts))
	before, batch := "", nuid.Next()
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
		if before != "" {
			opts = append(opts, jetstream.WithExpectLastMsgID(before))
		}
		before = id
		answer, err := b.js.PublishMsgAsync(&nats.Msg{Subject: f.Subject(), Data: data}, opts...)
		if err != nil {
			return answers, fmt.Errorf("publish %s: %w", f.Kind(), err)
		}
		answers = append(answers, answer)
	}
	return answers, nil
}

// awaitAck waits for the acknowledgement of one message, for at most [requestTimeout].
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
