package bus

import (
	"context"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/stream/natsd"
)

// renewedMember answers the first lookups as a server does that has yet to create its replica of a stream.
type renewedMember struct {
	jetstream.JetStream
	denials int
}

func (m *renewedMember) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	if m.denials--; m.denials >= 0 {
		return nil, jetstream.ErrStreamNotFound
	}
	return m.JetStream.Stream(ctx, name)
}

func TestReaderOutlastsAMemberThatLacksItsStream(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	log := slog.New(slog.DiscardHandler)
	server, err := natsd.Start(t.Context(), natsd.Config{Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0", Log: log})
	must(err)
	defer server.Stop()
	b, err := Connect(Config{Log: log, Options: []nats.Option{server.InProcess()}})
	must(err)
	defer b.Close()
	must(b.EnsureStreams(t.Context(), events.SiteStreams()))
	r, err := b.roam(t.Context(), readSpec{stream: events.StreamPositions}, "", 1)
	must(err)
	defer r.stop()

	b.js = &renewedMember{b.js, 2}
	must(r.open(t.Context()))
}
