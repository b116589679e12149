package compare

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/store"
)

func TestRepeatedVotesDoNotCount(t *testing.T) {
	const made = events.Instant(time.Hour)
	filled := func(at events.Position, from string, made events.Instant) voice {
		return voice{origin: &store.Origin{Copied: at, From: from, Made: made}}
	}
	peer := func(v voice) voice { v.peer = true; return v }
	var (
		first, own = voice{name: "n1", origin: &store.Origin{}}, voice{origin: &store.Origin{}}
		early      = filled(10, "n1", made)
		refilled   = filled(20, "", made)
		unknown    = voice{}
	)
	for _, c := range []struct {
		name, votes string
		voices      []voice
		want        outcome
	}{
		{"independent copies", "y x x", []voice{first, own, own}, outvoted},
		{"a copy and its source", "y x x", []voice{own, first, refilled}, disputed},
		{"seen from the copy", "x x y", []voice{refilled, first, own}, disputed},
		{"an unknown origin", "y x x", []voice{own, first, unknown}, disputed},
		{"two copies of a third", "y x x", []voice{own, refilled, refilled}, disputed},
		{"a peer breaks the tie", "x x y y", []voice{first, refilled, own, peer(own)}, outvoted},
		{"a peer that was filled does not", "y x x y", []voice{own, first, refilled, peer(refilled)}, disputed},
		{"the copy itself has rotted", "y x x", []voice{refilled, first, own}, outvoted},
		{"good blocks always count", "Y X X", []voice{own, first, refilled}, outvoted},
		{"a repeated vote breaks no tie", "Y X x", []voice{own, first, refilled}, disputed},
		{"a good block confirms its copy", "x X", []voice{refilled, first}, proven},
		{"equal copies of one source", "x x x", []voice{first, refilled, refilled}, unopposed},
		{"the source has rotted since", "y x x", []voice{first, early, filled(20, "n1", 0)}, outvoted},
		{"a peer's node of the same name", "y x x", []voice{first, early, peer(early)}, disputed},
		{"filled together", "y x x", []voice{early, first, early}, outvoted},
		{"filled at a later position", "y x x", []voice{early, first, filled(20, "n1", made)}, disputed},
		{"filled later while idle", "y x x", []voice{early, first, filled(10, "n1", 2*made)}, disputed},
		{"filled with a record", "y x x", []voice{filled(10, "n1", 0), first, filled(10, "n1", 0)}, disputed},
		{"filled from unknown nodes", "y x x", []voice{refilled, first, refilled}, disputed},
	} {
		votes := parseVotes(c.votes)
		markRepeats(votes, c.voices)
		if got, _ := decide(votes); got != c.want {
			t.Errorf("%s (%s): outcome %d, want %d", c.name, c.votes, got, c.want)
		}
	}
}
