package bus

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/stream/natsd"
)

// wokenLeader answers some requests in place of the server, as a replaced leader does that has just woken from a pause.
// Its stream ends at the first message.
type wokenLeader struct {
	jetstream.JetStream
	answers   int  // how many more requests it answers
	alsoStore bool // the current leader gets the messages that this one refuses
}

func (w *wokenLeader) answersFirst() bool {
	w.answers--
	return w.answers >= 0
}

func (w *wokenLeader) PublishMsg(ctx context.Context, m *nats.Msg, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	if !w.answersFirst() {
		return w.JetStream.PublishMsg(ctx, m, opts...)
	}
	if w.alsoStore {
		if _, err := w.JetStream.PublishMsg(ctx, m, opts...); err != nil {
			return nil, err
		}
	}
	return nil, &jetstream.APIError{ErrorCode: codeWrongLastSequence}
}

func (w *wokenLeader) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	s, err := w.JetStream.Stream(ctx, name)
	if err == nil && w.answersFirst() {
		s.CachedInfo().State.LastSeq = 1
	}
	return wokenStream{s, w}, err
}

type wokenStream struct {
	jetstream.Stream
	leader *wokenLeader
}

func (s wokenStream) GetMsg(ctx context.Context, seq uint64, opts ...jetstream.GetMsgOpt) (*jetstream.RawStreamMsg, error) {
	if seq > 1 && s.leader.answersFirst() {
		return nil, jetstream.ErrMsgNotFound
	}
	return s.Stream.GetMsg(ctx, seq, opts...)
}

// A writer has appended "a" and "b". When it appends "c", it is told that the stream ends at "a".
func TestAppendAfterAnEarlyEnd(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		leader  wokenLeader
		stream  []string      // what the stream really has
		timeout time.Duration // for stale replies
		want    error
		after   []string
	}{
		"one stale reply":          {wokenLeader{answers: 2}, []string{"a", "b"}, time.Hour, nil, []string{"a", "b", "c"}},
		"many stale replies":       {wokenLeader{answers: 9}, []string{"a", "b"}, time.Hour, nil, []string{"a", "b", "c"}},
		"stored despite a refusal": {wokenLeader{answers: 2, alsoStore: true}, []string{"a", "b"}, time.Hour, nil, []string{"a", "b", "c"}},
		"overtaken meanwhile":      {wokenLeader{answers: 2}, []string{"a", "b", "x"}, time.Hour, ErrOvertaken, []string{"a", "b", "x"}},
		"lost":                     {wokenLeader{}, []string{"a"}, 0, ErrRolledBack, []string{"a"}},
		"lost and continued":       {wokenLeader{answers: 2}, []string{"a", "x"}, time.Hour, ErrRolledBack, []string{"a", "x"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			ctx, log := t.Context(), slog.New(slog.DiscardHandler)
			server, err := natsd.Start(ctx, natsd.Config{Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0", Log: log})
			must(err)
			defer server.Stop()
			b, err := Connect(Config{Log: log, Options: []nats.Option{server.InProcess()}})
			must(err)
			defer b.Close()
			js := b.js.(retryingJS).JetStream
			leader := &wokenLeader{JetStream: js}
			b.js = retryingJS{leader, b}
			b.knownClustered.Store(true)
			l, err := b.OpenLog(ctx, events.Stream{Name: "LOG", Subjects: []string{"log"}})
			must(err)
			l.staleTimeout = c.timeout
			for last, text := range []string{"a", "b"} {
				_, err = l.Append(ctx, "log", []byte(text), uint64(last))
				must(err)
			}

			// No request takes a stream back to an earlier end, so a new stream stands in for that.
			must(js.DeleteStream(ctx, "LOG"))
			stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "LOG", Subjects: []string{"log"}})
			must(err)
			for _, text := range c.stream {
				_, err = js.Publish(ctx, "log", []byte(text))
				must(err)
			}
			leader.answers = c.leader.answers
			leader.alsoStore = c.leader.alsoStore
			if _, err := l.Append(ctx, "log", []byte("c"), 2); !errors.Is(err, c.want) {
				t.Errorf("append: %v, want %v", err, c.want)
			}

			info, err := stream.Info(ctx)
			must(err)
			var after []string
			for i := range info.State.LastSeq {
				m, err := stream.GetMsg(ctx, i+1)
				must(err)
				after = append(after, string(m.Data))
			}
			if !slices.Equal(after, c.after) {
				t.Errorf("the stream has %q, want %q", after, c.after)
			}
		})
	}
}
