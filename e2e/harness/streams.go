package harness

import (
	"encoding/json"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
)

// dueAfter is more messages than make a control stream due for compaction.
const dueAfter = 10_100

// StreamLine is one message as `events` prints it.
type StreamLine struct {
	Stream   string         `json:"stream"`
	Sequence uint64         `json:"sequence"`
	Subject  string         `json:"subject"`
	Kind     string         `json:"kind"`
	Event    map[string]any `json:"event"`
	Error    string         `json:"error"`
}

// Pad makes a stream due for compaction, with copies of a fact.
func Pad(t *testing.T, js jetstream.JetStream, fact events.Fact) {
	t.Helper()
	data, err := events.Marshal(fact)
	for i := 0; i < dueAfter && err == nil; i++ {
		if err = js.Conn().Publish(fact.Subject(), data); err == nil && i%100 == 99 {
			_, err = js.Publish(t.Context(), fact.Subject(), data) // waits for the stream
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}

// IdleFact returns a fact of DIRECTORIES that has no effect.
func IdleFact() events.Fact { return &events.DirectoryConfigured{Directory: "none", Pool: "none"} }

// AwaitCompacted waits until POOLS and DIRECTORIES have a snapshot.
func (s *Site) AwaitCompacted() {
	s.T.Helper()
	for _, stream := range []string{events.StreamPools, events.StreamDirectories} {
		Await(s.T, WaitTimeout, s.Name+" has compacted "+stream, func() error {
			return Unless(Contains(s.Run("events", "--stream", stream).Stdout, `"snapshot":true`), "%s", s.LastWords())
		})
	}
}

func DecodeLine(t testing.TB, line string) StreamLine {
	t.Helper()
	var s StreamLine
	if err := json.Unmarshal([]byte(line), &s); err != nil {
		t.Fatalf("%v in %s", err, line)
	}
	return s
}

// JetStream connects to a site's NATS as any program could.
func (s *Site) JetStream() jetstream.JetStream {
	s.T.Helper()
	nc, err := nats.Connect(s.URL())
	if err != nil {
		s.T.Fatal(err)
	}
	s.T.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		s.T.Fatal(err)
	}
	return js
}
