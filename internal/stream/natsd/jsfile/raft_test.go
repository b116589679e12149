package jsfile

import (
	"fmt"
	"slices"
	"testing"
)

// The server counts a proposal that it has failed to store, so its own numbers run ahead of the stream's.
func TestProposalsAreNumberedLikeTheirStream(t *testing.T) {
	var got []string
	stored := &storedProposals{deliver: func(p Proposal) error {
		got = append(got, fmt.Sprint(p.After+1, " ", p.Subject))
		return nil
	}}
	log := &raftLog{last: 4}
	var n numbering
	expecting := func(last int) []byte {
		return fmt.Appendf(nil, "NATS/1.0\r\nNats-Expected-Last-Sequence: %d\r\n\r\n", last)
	}
	for _, p := range []Proposal{
		{After: 6, Subject: "after two failures", Header: expecting(4)},
		{After: 7, Subject: "failed", Header: expecting(5)},
		{After: 8, Subject: "in its place", Header: expecting(5)},
		{After: 9, Subject: "without a condition"},
	} {
		p.After = n.after(p)
		_, _ = stored.add(p), log.propose(p)
	}
	_ = stored.end()
	if want := []string{"5 after two failures", "6 in its place", "7 without a condition"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if log.shifted || log.last != 7 {
		t.Errorf("%+v", log)
	}
}
