package bus

import (
	"context"
	"errors"
	"log/slog"
	"strings"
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
	answers    string // the leader that answers each of the next requests: w for this one, and . for the current one
	alsoStore  bool   // the current leader gets the messages that this one refuses
	unreadable uint64 // the sequence of a message that the current leader counts, but cannot read
}

func (w *wokenLeader) answersFirst() bool {
	first := strings.HasPrefix(w.answers, "w")
	w.answers = w.answers[min(1, len(w.answers)):]
	return first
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
	if seq == s.leader.unreadable || (seq > 1 && s.leader.answersFirst()) {
		return nil, jetstream.ErrMsgNotFound
	}
	return s.Stream.GetMsg(ctx, seq, opts...)
}

// A writer has appended "a" and "b". When it appends "c", it is told that the stream ends at "a".
func TestAppendAfterAnEarlyEnd(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		leader  wokenLeader
		stream  string        // the messages that the stream really has, a letter for each
		timeout time.Duration // for stale replies
		want    error
		after   string
	}{
		"one stale reply":          {wokenLeader{answers: "ww"}, "ab", time.Hour, nil, "abc"},
		"many stale replies":       {wokenLeader{answers: "wwwwwwwww"}, "ab", time.Hour, nil, "abc"},
		"stored despite a refusal": {wokenLeader{answers: "ww", alsoStore: true}, "ab", time.Hour, nil, "abc"},
		"stored, and then denied":  {wokenLeader{answers: "ww...www", alsoStore: true}, "ab", time.Hour, nil, "abc"},
		"overtaken meanwhile":      {wokenLeader{answers: "ww"}, "abx", time.Hour, ErrOvertaken, "abx"},
		"another's is unreadable":  {wokenLeader{unreadable: 3}, "abx", 20 * time.Millisecond, ErrUndecided, "abx"},
		"its own is unreadable":    {wokenLeader{answers: "w", alsoStore: true, unreadable: 3}, "ab", 20 * time.Millisecond, ErrUndecided, "abc"},
		"lost":                     {wokenLeader{}, "a", 20 * time.Millisecond, ErrRolledBack, "a"},
		"lost and continued":       {wokenLeader{answers: "ww"}, "ax", time.Hour, ErrRolledBack, "ax"},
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
			for _, letter := range []byte(c.stream) {
				_, err = js.Publish(ctx, "log", []byte{letter})
				must(err)
			}
			leader.answers = c.leader.answers
			leader.alsoStore = c.leader.alsoStore
			leader.unreadable = c.leader.unreadable
			if _, err := l.Append(ctx, "log", []byte("c"), 2); !errors.Is(err, c.want) {
				t.Errorf("append: %v, want %v", err, c.want)
			}

			info, err := stream.Info(ctx)
			must(err)
			var after []byte
			for i := range info.State.LastSeq {
				m, err := stream.GetMsg(ctx, i+1)
				must(err)
				after = append(after, m.Data...)
			}
			if string(after) != c.after {
				t.Errorf("the stream has %q, want %q", after, c.after)
			}
		})
	}
}
