package bus_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

func TestCheckStreamsFindsEditedSettings(t *testing.T) {
	t.Parallel()
	b := sitetest.Start(t, "east").Bus
	js, err := jetstream.New(b.Conn())
	if err != nil {
		t.Fatal(err)
	}
	const logs, edited = 40, "JOURNAL_39" // more than one check covers
	for n := range logs {
		if _, err := b.OpenLog(t.Context(), events.Stream{Name: fmt.Sprint("JOURNAL_", n), Subjects: []string{fmt.Sprint("log.", n)}}); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want string) {
		t.Helper()
		for range 2 {
			b.CheckStreams(t.Context(), sitetest.WaitTimeout)
		}
		got := b.Faults()
		if want == "" && len(got) > 0 || want != "" && (len(got) != 1 || got[0].Of != edited || !strings.Contains(got[0].Cause, want)) {
			t.Errorf("%+v, want %q", got, want)
		}
	}
	expect("")
	stream, err := js.Stream(t.Context(), edited)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		want string
		edit func(*jetstream.StreamConfig)
	}{
		{"max_age", func(c *jetstream.StreamConfig) { c.MaxAge = time.Hour }},
		{"", func(*jetstream.StreamConfig) {}},
		{"discard", func(c *jetstream.StreamConfig) { c.Discard = jetstream.DiscardOld }},
		{"max_msgs_per_subject", func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 5 }},
		{"retention", func(c *jetstream.StreamConfig) { c.Retention = jetstream.InterestPolicy }},
	} {
		config := stream.CachedInfo().Config
		c.edit(&config)
		if _, err := js.UpdateStream(t.Context(), config); err != nil {
			t.Fatal(err)
		}
		expect(c.want)
	}
	if err := js.DeleteStream(t.Context(), edited); err != nil {
		t.Fatal(err)
	}
	expect("")
}
