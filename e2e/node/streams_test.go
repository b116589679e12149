//go:build medium || long

package node_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
)

// probeStream is where the embedded server tries out, at its start, how a log is synced:
// no fact of the site's is in it.
const probeStream = "TIDEMARK_PROBE"

// streams names all streams that hold facts of the site.
func streams(s *harness.Site) []string {
	s.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), harness.WaitTimeout)
	defer cancel()
	list := s.JetStream().StreamNames(ctx)
	var names []string
	for name := range list.Name() {
		if name != probeStream {
			names = append(names, name)
		}
	}
	if err := list.Err(); err != nil {
		s.T.Fatal(err)
	}
	slices.Sort(names)
	return names
}

// TestEveryPayloadDecodes checks that the log can be read by a person: `events` prints
// every stream, and `decode` reads the raw bytes of every message.
func TestEveryPayloadDecodes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, west := harness.Pair(t)
	east.CreateImage("vms/prod/disk0", "8MiB")
	l := harness.NewLoad(t, 8<<20, "vms/prod/disk0")
	w := l.Start(east)
	w.AwaitWrites(50)
	w.End()
	conn := east.Dial("vms/prod/disk0")
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	if err := conn.Trim(ctx, 0, 1<<20, true); err != nil {
		t.Fatal(err)
	}
	if err := conn.Zero(ctx, 1<<20, 4096, true); err != nil {
		t.Fatal(err)
	}
	east.Must("image", "create", "vms/prod/other", "--size", "8MiB")
	east.Must("image", "resize", "vms/prod/other", "--size", "9MiB")
	east.Must("image", "remove", "vms/prod/other")
	west.Must("mirror", "add", "vms/prod")
	harness.AwaitLevel(t, east, west, "vms/prod")
	kinds := map[string]bool{}
	for _, s := range []*harness.Site{east, west} {
		for _, stream := range streams(s) {
			checkStream(t, s, stream, kinds)
		}
	}
	for _, kind := range []string{"tag", "batch", "pool_created", "directory_created", "directory_mapped", "position_committed", "lifecycle_noted"} {
		if !kinds[kind] {
			t.Errorf("no message of kind %s was seen, only %v", kind, kinds)
		}
	}
}

// checkStream reads a stream with `events`, and some of its messages (the first and
// last of each kind) with `decode`.
func checkStream(t *testing.T, s *harness.Site, stream string, kinds map[string]bool) {
	t.Helper()
	forgetful := []string{events.StreamPositions, events.StreamLifecycle, events.StreamDeliveries}
	chosen := map[uint64]string{}
	first, last := map[string]uint64{}, map[string]uint64{}
	var before uint64
	for line := range strings.Lines(s.Must("events", "--stream", stream)) {
		m := harness.DecodeLine(t, line)
		if m.Error != "" || m.Kind == "" || m.Event == nil || m.Stream != stream || m.Sequence <= before {
			t.Errorf("%s: a message that cannot be read: %s", s.Name, line)
		}
		before = m.Sequence
		kinds[m.Kind] = true
		if first[m.Kind] == 0 {
			first[m.Kind] = m.Sequence
		}
		last[m.Kind] = m.Sequence
	}
	for kind, seq := range first {
		chosen[seq], chosen[last[kind]] = kind, kind
	}
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	handle, err := s.JetStream().Stream(ctx, stream)
	if err != nil {
		t.Fatal(err)
	}
	for seq, kind := range chosen {
		raw, err := handle.GetMsg(ctx, seq)
		if errors.Is(err, jetstream.ErrMsgNotFound) && slices.Contains(forgetful, stream) {
			continue
		}
		if err != nil {
			t.Errorf("%s: message %d of %s: %v", s.Name, seq, stream, err)
			continue
		}
		r := harness.RunCommand(t, raw.Data, "decode")
		if r.Code != 0 || harness.DecodeLine(t, r.Stdout).Kind != kind {
			t.Errorf("%s: message %d of %s is a %s to events: %s", s.Name, seq, stream, kind, r)
		}
	}
}
