package bus

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/stream/natsd"
)

// returningMember answers some requests as a cluster does while one of its servers returns with an empty store.
type returningMember struct {
	jetstream.JetStream
	denials int
}

func (m *returningMember) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	if m.denials--; m.denials >= 0 {
		return nil, jetstream.ErrStreamNotFound
	}
	return m.JetStream.Stream(ctx, name)
}

func (m *returningMember) CreateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	if m.denials--; m.denials >= 0 {
		return nil, &jetstream.APIError{ErrorCode: codeNoPlacement, Description: "no suitable peers for placement, peer offline"}
	}
	return m.JetStream.CreateStream(ctx, cfg)
}

func TestRequestsOutlastAReturningMember(t *testing.T) {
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
	member := &returningMember{b.js.(retryingJS).JetStream, 2} // the lookup, and the first creation
	b.js = retryingJS{member, b}
	b.knownClustered.Store(true)
	_, err = b.OpenLog(t.Context(), events.Stream{Name: "LOG", Subjects: []string{"log"}})
	must(err)

	member.denials = 1
	_, err = b.State(t.Context(), "LOG")
	must(err)

	b.elections.known.doubt("LOG", time.Now().Add(-time.Hour))
	must(b.retryUntilSettled(t.Context(), "LOG", func(context.Context) error { return nil }))
	member.denials = 1
	if _, err := b.State(t.Context(), "LOG"); err != nil {
		t.Errorf("a denial is believed at once, although the stream has answered since the last one: %v", err)
	}

	term := b.term("LOG")
	must(member.DeleteStream(t.Context(), "LOG"))
	<-term.Done()
	member.denials = 2
	if _, err := b.State(t.Context(), "LOG"); !errors.Is(err, ErrNotFound) || member.denials != 1 {
		t.Errorf("a deleted stream was looked up %d times: %v", 2-member.denials, err)
	}
}

func TestMissedDeletionIsBelievedInTheEnd(t *testing.T) {
	var known knownStreams
	known.add("LOG")
	now := time.Now()
	for i, want := range []bool{true, true, false, false} {
		if got := known.doubt("LOG", now.Add(time.Duration(i)*missingStreamTimeout)); got != want {
			t.Errorf("doubt after %d timeouts: %t", i, got)
		}
	}
}
