//go:build medium || long

package node_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
)

// A script that looks for a fact in the output of `events` finds it also when only a snapshot has it.
func TestEventsStartAtTheSnapshot(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.Must("pool", "create", "vms")
	s.Must("mirror", "enable", "vms")
	s.Must("mirror", "disable", "vms")
	js := s.JetStream()
	publish := func(f events.Fact) uint64 {
		data, _ := events.Marshal(f)
		ack, err := js.Publish(t.Context(), f.Subject(), data)
		if err != nil {
			t.Fatal(err)
		}
		return ack.Sequence
	}
	stream, err := js.Stream(t.Context(), events.StreamPools)
	if err != nil {
		t.Fatal(err)
	}
	var kept []events.KeptFact
	for _, seq := range []uint64{1, 2, 4} {
		m, err := stream.GetMsg(t.Context(), seq)
		if err != nil {
			t.Fatal(err)
		}
		kept = append(kept, events.KeptFact{Sequence: seq, Data: m.Data})
	}
	parts, end := events.SplitSnapshot(events.StreamPools, publish(&events.StreamSnapshotBegun{Stream: events.StreamPools}), kept)
	publish(parts[0])
	s.Must("pool", "create", "meanwhile")
	publish(end)
	s.Must("pool", "create", "later")

	var got []string
	for text := range strings.Lines(s.Must("events", "--stream", events.StreamPools)) {
		line := harness.DecodeLine(t, text)
		got = append(got, fmt.Sprint(line.Sequence, " ", line.Kind, " ", strings.Contains(text, `"snapshot":true`)))
	}
	want := []string{
		"1 site_numbered true", "2 pool_created true", "4 mirror_disabled true",
		"5 stream_snapshot_begun false", "7 pool_created false", "8 stream_snapshot_ended false", "9 pool_created false",
	}
	if !slices.Equal(got, want) {
		t.Errorf("printed %q, want %q", got, want)
	}
	data, _ := events.Marshal(parts[0])
	if r := harness.RunCommand(t, data, "decode"); !strings.Contains(r.Stdout, `"mirror_disabled"`) {
		t.Errorf("a part is decoded as %s", r)
	}
}
