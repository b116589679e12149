package bus_test

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/memory"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/bus"
)

// A reader gets every message once and in order, whether it is ahead of the tail, in it, or has fallen out of it.
func TestFollowBurst(t *testing.T) {
	t.Parallel()
	const size, kept, last = 1 << 10, 4, 30
	site := sitetest.Start(t, "east")
	guard := memory.NewGuard(memory.Budget{Tails: kept * 3 * size / 2, Appends: 1, Ceiling: 1 << 40})
	b, err := bus.Connect(bus.Config{Log: site.Log, Memory: guard, Dial: site.Server.Dial, Options: []nats.Option{site.Server.InProcess()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	l, err := b.OpenLog(ctx, events.Stream{Name: "TAIL", Subjects: []string{"tail"}, MaxBytes: 1 << 30})
	if err != nil {
		t.Fatal(err)
	}
	end, data := uint64(0), make([]byte, size) // reused, as a writer's buffers are
	appendUpTo := func(sequence uint64) {
		for end < sequence {
			data[0] = byte(end + 1)
			if end, err = l.Append(ctx, "tail", data, end); err != nil {
				t.Fatal(err)
			}
		}
	}
	appendUpTo(3)
	next, enough := uint64(1), errors.New("enough")
	err = l.FollowBurst(ctx, next, 2<<20, func(m bus.Message) error {
		if m.Sequence != next || m.Data[0] != byte(next) || m.Subject != "tail" {
			t.Fatalf("message %d with content %d, instead of %d", m.Sequence, m.Data[0], next)
		}
		switch next++; m.Sequence {
		case 3:
			appendUpTo(6)
		case 6:
			appendUpTo(last - 1)
		case last - 1: // the stream's reader has ended, so only the tail can have the next
			if info, err := b.Conn().Request("$JS.API.CONSUMER.NAMES.TAIL", nil, sitetest.WaitTimeout); err != nil || !bytes.Contains(info.Data, []byte(`"total":0`)) {
				t.Errorf("a reader that keeps up still reads the stream: %v, %v", info, err)
			}
			appendUpTo(last)
		case last:
			return enough
		}
		return nil
	})
	if !errors.Is(err, enough) {
		t.Error(err)
	}
}
