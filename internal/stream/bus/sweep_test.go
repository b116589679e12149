package bus_test

import (
	"context"
	"errors"
	"strconv"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/bus"
)

func TestWatchCatchesUpWhenItsLastMessagesAreSwept(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := sitetest.Start(t, "east")
	// It asks for few messages at a time, so that most are still in the stream when they are swept.
	b := must(bus.Connect(bus.Config{URL: s.Server.URL(), Log: s.Log, PullBytes: 1024}))(t)
	defer b.Close()
	const records = 100
	for i := range records {
		must(b.Publish(within(t), events.StreamPositions, &events.PositionCommitted{Directory: "d", Client: strconv.Itoa(i)}))(t)
	}
	ctx, caughtUp := context.WithCancel(within(t))
	defer caughtUp()
	seen := 0
	err := b.Watch(ctx, events.StreamPositions, events.ClientsSubject("*"), caughtUp, func(uint64, events.Fact) error {
		seen++
		return b.Sweep(t.Context(), events.StreamPositions, events.ClientsSubject("d"), records+1)
	})
	if !errors.Is(err, context.Canceled) || seen == 0 || seen == records {
		t.Errorf("after %d of %d records: %v", seen, records, err)
	}
}
