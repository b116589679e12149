package scrub

import (
	"encoding/json"
	"log/slog"
	"testing"
	"time"

	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/scrub/compare"
)

func TestOnlyACompleteComparisonEndsADifference(t *testing.T) {
	found := difference{}.after(compare.Finding{Blocks: 2, Where: "a"}, false, 100)
	if partly := found.after(compare.Finding{Blocks: 1}, false, 200); !found.open() || partly != found {
		t.Errorf("%+v has become %+v", found, partly)
	}
	ended := found.after(compare.Finding{}, true, 50) // the clock has gone back
	if again := ended.after(compare.Finding{Blocks: 1}, true, 50); ended.open() || again.Since == found.Since {
		t.Errorf("ended %+v, found again %+v", ended, again)
	}
	if none := (difference{}).after(compare.Finding{}, true, 100); none != (difference{}) {
		t.Errorf("copies that have always agreed leave %+v", none)
	}
}

func TestSitesAgreeOnADifference(t *testing.T) {
	open := difference{Since: 100, Compared: 100, Blocks: 1}
	grown := difference{Since: 100, Compared: 110, Blocks: 2}
	ended := difference{Since: 100, Compared: 90}
	otherEnded := difference{Since: 900, Compared: 900} // at a site whose clock is ahead
	for _, c := range []struct{ a, b, want difference }{
		{open, difference{}, open}, {open, grown, grown}, {grown, ended, ended}, {open, otherEnded, open}, {ended, difference{}, ended},
	} {
		if here, there := c.a.merged(c.b), c.b.merged(c.a); here != c.want || there != c.want {
			t.Errorf("%+v and %+v give %+v and %+v", c.a, c.b, here, there)
		}
	}
}

func TestWhatAScrubEnds(t *testing.T) {
	known := knowledge{}.verified(1, 4096, time.Unix(1, 0)).with("west", difference{Since: 1, Compared: 1, Blocks: 1})
	west := []compare.Other{{Name: "site west", Short: "west"}}
	for name, c := range map[string]struct {
		result              compare.Result
		peers               []compare.Other
		primary             bool
		differs, mismatched bool
	}{
		"the peer is away":       {compare.Result{Missed: []string{"site west"}}, west, true, true, true},
		"they still differ":      {compare.Result{Peers: map[string]compare.Finding{"west": {Blocks: 1}}}, west, true, true, true},
		"they agree":             {compare.Result{}, west, true, false, false},
		"a replica is verified":  {compare.Result{}, west, false, false, true},
		"the peer has been left": {compare.Result{}, nil, true, false, false},
	} {
		got := known.scrubbed(c.result, c.peers, c.primary, time.Unix(2, 0))
		if (len(got.differences()) > 0) != c.differs || (got.Mismatches > 0) != c.mismatched {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

func TestDifferencesThatTheLastReleaseHasStored(t *testing.T) {
	var k knowledge
	if err := json.Unmarshal([]byte(`{"at":"2026-12-29T11:20:41Z","mismatches":2,"bytes":8192}`), &k); err != nil || k.merged(knowledge{}).Mismatches != 2 {
		t.Errorf("%+v, %v", k, err)
	}
}

func TestVerificationEndsNoDifferenceThatItLeavesOut(t *testing.T) {
	known := knowledge{}.verified(1, 4096, time.Unix(1, 0)).with("east", difference{Since: 1, Compared: 1, Blocks: 1})
	for v, want := range map[Verified][2]bool{
		{Peer: "east"}: {false, false}, {Peer: "east", LeftOut: true}: {true, false}, {Peer: "east", Incomplete: true}: {true, true},
	} {
		if got := known.after(v, time.Unix(2, 0)); [2]bool{len(got.differences()) > 0, got.Mismatches > 0} != want {
			t.Errorf("%+v leaves %+v", v, got)
		}
	}
}

func TestSharingBeginsWithTheFirstDifference(t *testing.T) {
	k := New(Config{FS: vfs.OS(), Folder: t.TempDir(), Log: slog.New(slog.DiscardHandler)}).Known
	differ := func(n uint64) {
		k.change(func(before knowledge) knowledge { return before.verified(n, 4096, time.Now()) })
	}
	var stopped, waiting, late int
	k.whenAny(func() { stopped++ })()
	stop := k.whenAny(func() { waiting++ })
	if waiting != 0 {
		t.Error("sharing begins while nothing is known")
	}
	differ(1)
	differ(2)
	stop()
	k.whenAny(func() { late++ })()
	if stopped != 0 || waiting != 1 || late != 1 {
		t.Errorf("it begins %d times after a stop, %d times for two changes, and %d times for what was known", stopped, waiting, late)
	}
}
