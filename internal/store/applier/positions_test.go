package applier

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

func TestPositions(t *testing.T) {
	t.Parallel()
	site := sitetest.Start(t, "east")
	p := NewPositions()
	if p.Needed("d", "east.n", allFollowers) != 0 {
		t.Error("something may be trimmed before it is known who needs it")
	}
	sitetest.Run(t, func(ctx context.Context) error {
		if err := p.Follow(ctx, site.Bus); !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	})
	<-p.Known()
	if p.Needed("d", "east.n", allFollowers) != Everything || len(p.Followers("d")) != 0 {
		t.Error("something is needed without clients")
	}
	commit := func(id events.DirectoryID, follower string, state events.ClientState, entry uint32) {
		t.Helper()
		_, err := site.Bus.Publish(t.Context(), events.StreamPositions, &events.PositionCommitted{
			Directory: id, Client: follower, State: state, Mark: events.Mark{Position: events.At(1, entry)},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	needed := func(want events.Position) {
		t.Helper()
		sitetest.Eventually(t, "needed from "+want.String(), func() bool { return p.Needed("d", "east.n", allFollowers) == want })
	}
	commit("d", "east.n", events.ClientConnected, 1) // the owner does not count
	commit("e", "west.n", events.ClientConnected, 2) // nor does another directory's follower
	commit("d", "west.n", events.ClientConnected, 30)
	needed(events.At(1, 30))
	commit("d", "south.n", events.ClientSyncing, 20)
	needed(events.At(1, 20))
	commit("d", "south.n", events.ClientDisconnected, 20)
	needed(events.At(1, 30))
	commit("d", "west.n", events.ClientConnected, 40)
	needed(events.At(1, 40))
	commit("d", "west.n", events.ClientDisconnected, 40)
	needed(Everything)
	got := map[string]events.Position{}
	for _, c := range p.Followers("d") {
		got[c.Client] = c.Mark.Position
	}
	want := map[string]events.Position{"east.n": events.At(1, 1), "west.n": events.At(1, 40), "south.n": events.At(1, 20)}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func allFollowers(events.PositionCommitted) bool { return true }

// said is a fold to which a follower has said these things, one after the other.
func said(facts ...events.PositionCommitted) *Positions {
	p := NewPositions()
	close(p.known)
	for i, f := range facts {
		f.Directory = "d"
		p.Record(uint64(i)+1, f)
	}
	return p
}

func word(follower string, state events.ClientState, entry uint32) events.PositionCommitted {
	return events.PositionCommitted{Client: follower, State: state, Mark: events.Mark{Position: events.At(1, entry)}}
}

func admitted(follower string, entry uint32) events.PositionCommitted {
	f := word(follower, events.ClientConnected, entry)
	f.Registered = true
	return f
}

// TestFollowerStates says what a follower's words and its owner's make of it.
func TestFollowerStates(t *testing.T) {
	const connected, out, removed = events.ClientConnected, events.ClientDisconnected, events.ClientRemoved
	for _, c := range []struct {
		name      string
		words     []events.PositionCommitted
		state     events.ClientState // empty: it is not listed
		needed    events.Position
		overruled bool
	}{
		{"registered", []events.PositionCommitted{admitted("w", 3)}, connected, events.At(1, 3), false},
		{"it has committed", []events.PositionCommitted{admitted("w", 3), word("w", connected, 9)}, connected, events.At(1, 9), false},
		{"registered again, further back", []events.PositionCommitted{admitted("w", 9), admitted("w", 3)}, connected, events.At(1, 3), false},
		{"disconnected", []events.PositionCommitted{admitted("w", 3), word("w", out, 3)}, out, Everything, false},
		{"disconnected, and goes on regardless", []events.PositionCommitted{admitted("w", 3), word("w", out, 3), word("w", connected, 4)}, out, Everything, true},
		{"and says that it syncs", []events.PositionCommitted{word("w", out, 3), word("w", events.ClientSyncing, 4)}, out, Everything, true},
		{"the stream says it again", []events.PositionCommitted{word("w", out, 3), word("w", connected, 4), word("w", out, 4)}, out, Everything, false},
		{"disconnected, let in again", []events.PositionCommitted{word("w", out, 3), admitted("w", 5)}, connected, events.At(1, 5), false},
		{"and has committed", []events.PositionCommitted{word("w", out, 3), admitted("w", 5), word("w", connected, 6)}, connected, events.At(1, 6), false},
		{"removed", []events.PositionCommitted{admitted("w", 3), word("w", removed, 3)}, "", Everything, false},
		{"removed, and goes on regardless", []events.PositionCommitted{word("w", removed, 3), word("w", connected, 4)}, "", Everything, true},
		{"removed, let in again", []events.PositionCommitted{word("w", removed, 3), admitted("w", 5)}, connected, events.At(1, 5), false},
		{"disconnected by itself after it was removed", []events.PositionCommitted{word("w", removed, 3), word("w", out, 3)}, "", Everything, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := said(c.words...)
			if got := p.Needed("d", "o", allFollowers); got != c.needed {
				t.Errorf("needed from %v, want %v", got, c.needed)
			}
			var state events.ClientState
			for _, f := range p.Followers("d") {
				state = f.State
			}
			if state != c.state || (len(p.Disconnected("d")) == 1) != (c.state == out) || (len(p.Overruled("d")) == 1) != c.overruled {
				t.Errorf("state %q, disconnected %v, overruled %v", state, p.Disconnected("d"), p.Overruled("d"))
			}
		})
	}
}

// TestLateWords: an older fact that is read late does not undo a newer one. A follower that is being admitted pins the
// journal regardless of the facts meanwhile.
func TestLateWords(t *testing.T) {
	p := said()
	p.Record(5, admittedToDirectory("w", 5))
	p.Record(3, admittedToDirectory("w", 90))
	p.Record(5, admittedToDirectory("w", 80))
	if got := p.Needed("d", "o", allFollowers); got != events.At(1, 5) {
		t.Errorf("needed from %v", got)
	}
	first, second := p.Pin("d", "x", events.At(1, 2)), p.Pin("d", "x", events.At(1, 4))
	if got := p.Needed("d", "o", allFollowers); got != events.At(1, 2) || len(p.Followers("d")) != 1 {
		t.Errorf("needed from %v by %v", got, p.Followers("d"))
	}
	out := word("x", events.ClientDisconnected, 2)
	out.Directory = "d"
	p.Record(6, out)
	second()
	second()
	if got := p.Needed("d", "o", allFollowers); got != events.At(1, 2) {
		t.Errorf("who is let in is not waited for: %v", got)
	}
	first()
	if got := p.Needed("d", "o", allFollowers); got != events.At(1, 5) {
		t.Errorf("held for good: %v", got)
	}
}

// A word that a report has overtaken counts as if both had come in order.
func TestOvertakenWords(t *testing.T) {
	words := []events.PositionCommitted{
		admitted("w", 1), word("w", events.ClientConnected, 2), word("w", events.ClientDisconnected, 3), word("w", events.ClientRemoved, 4),
	}
	report := word("w", events.ClientConnected, 9)
	for _, first := range words {
		for _, late := range words {
			report.Directory, late.Directory = "d", "d"
			want, got := said(first, late, report), said(first)
			got.Record(3, report)
			got.Record(2, late)
			if diff := cmp.Diff(want.Followers("d"), got.Followers("d")) + cmp.Diff(want.Overruled("d"), got.Overruled("d")); diff != "" {
				t.Errorf("%+v, then %+v:\n%s", first, late, diff)
			}
			got.Record(5, admittedToDirectory("w", 10))
			got.Record(4, late)
			if needed := got.Needed("d", "o", allFollowers); needed != events.At(1, 10) {
				t.Errorf("%+v undoes a later registration: needed from %v", late, needed)
			}
		}
	}
}

func admittedToDirectory(follower string, entry uint32) events.PositionCommitted {
	f := admitted(follower, entry)
	f.Directory = "d"
	return f
}

// Any number of followers is listed, by name.
func TestManyFollowers(t *testing.T) {
	var words []events.PositionCommitted
	for i := range uint32(512) {
		words = append(words, admitted(fmt.Sprintf("w%03d", 511-i), 10+i))
	}
	p := said(words...)
	all := p.Followers("d")
	for i, f := range all {
		if want := fmt.Sprintf("w%03d", i); f.Client != want {
			t.Fatalf("client %d is %s", i, f.Client)
		}
	}
	if len(all) != 512 || p.Needed("d", "o", allFollowers) != events.At(1, 10) {
		t.Errorf("%d followers, needed from %v", len(all), p.Needed("d", "o", allFollowers))
	}
}

// TestForgottenState: a new reader of the stream gets only the last fact about a follower. Once the owner has published
// its decision again, that is the last fact.
func TestForgottenState(t *testing.T) {
	t.Parallel()
	site := sitetest.Start(t, "east")
	say := func(f events.PositionCommitted) {
		t.Helper()
		f.Directory = "d"
		if _, err := site.Bus.Publish(t.Context(), events.StreamPositions, &f); err != nil {
			t.Fatal(err)
		}
	}
	follow := func() *Positions {
		p := NewPositions()
		sitetest.Run(t, func(ctx context.Context) error {
			if err := p.Follow(ctx, site.Bus); !errors.Is(err, context.Canceled) {
				return err
			}
			return nil
		})
		<-p.Known()
		return p
	}
	p := follow()
	say(word("w", events.ClientDisconnected, 1))
	sitetest.Eventually(t, "disconnected", func() bool { return len(p.Disconnected("d")) == 1 }) // the stream keeps the last word only
	say(word("w", events.ClientConnected, 2))
	sitetest.Eventually(t, "overruled", func() bool { return len(p.Overruled("d")) == 1 })
	say(p.Overruled("d")[0])
	sitetest.Eventually(t, "said again", func() bool { return len(p.Overruled("d")) == 0 })
	if again := follow(); cmp.Diff(again.Disconnected("d"), []string{"w"}) != "" || again.Needed("d", "o", allFollowers) != Everything {
		t.Errorf("disconnected after a restart: %v", again.Disconnected("d"))
	}
}

// heard returns the voices after words like "a100": connection a, entry 100; each second one.
func heard(words string) (v reporters, now time.Time) {
	now = time.Now()
	for _, word := range strings.Fields(words) {
		now = now.Add(time.Second)
		entry, err := strconv.ParseUint(word[1:], 10, 32)
		if err != nil {
			panic(err)
		}
		v = v.withReport(word[:1], events.Mark{Position: events.At(1, uint32(entry))}, now)
	}
	return v, now
}

func TestVoices(t *testing.T) {
	for _, c := range []struct {
		name, words string
		twice       bool
		later       time.Duration
		least       uint32
	}{
		{"one", "a10 a20 a30", false, 0, 30},
		{"started again", "a10 a20 b20 b30 b40", false, 0, 20},
		{"started again a while ago", "a10 a20 b20 b30 b40", false, reporterGrace, 40},
		{"dialled again and again", "a10 b10 c10 d10 e10 f20 g20", false, reporterGrace, 20},
		{"a word arrives late, over each link", "a10 b10 a11 b12 c12 b13 c14 d14 c15 d16", false, reporterGrace, 16},
		{"a copy that is ahead", "a10 b300 a20 b310", false, 0, 20},
		{"a copy that is behind", "a300 b10 a310", false, reporterGrace, 10},
		{"it may be none", "a300 b10 a310", false, laggingReporterGrace, 310},
		{"two", "a300 b10 a310 b20 a320 b30 a330 b40", true, 0, 40},
		{"two, one of them slow", "a300 b10 a310 b20 a320 b30 a330 b30 a340 a350", true, 5 * time.Minute, 30},
		{"not sure yet", "a300 b10 a310 b20 a320 b30", false, 0, 30},
		{"two that say the same", "a10 b10 a10 b10 a10 b10 a10 b10", true, 0, 10},
	} {
		v, now := heard(c.words)
		if got := v.marks(now.Add(c.later)); v.duplicated() != c.twice || got[0].Position.Entry() != c.least {
			t.Errorf("%s: twice %v, the least is %v", c.name, v.duplicated(), got[0].Position)
		}
	}
}

// When one of two copies is gone, the other one is soon alone: by its words, not by time alone, so
// that two copies of a directory that is seldom written to are noticed as well.
func TestVoicesFallSilent(t *testing.T) {
	v, now := heard("a300 b10 a310 b20 a320 b30 a330 b40")
	for i := range 2 * reporterMissedMax {
		if i < reporterMissedMax && !v.duplicated() {
			t.Fatalf("forgotten after %d words", i)
		}
		now = now.Add(reporterTimeout)
		v = v.withReport("a", events.Mark{Position: events.At(1, 400)}, now)
	}
	if v.duplicated() || len(v) != 1 {
		t.Errorf("%+v", v)
	}
	for i := range 10 * reportersMax {
		v = v.withReport(fmt.Sprint(i), events.Mark{}, now)
	}
	if len(v) > reportersMax {
		t.Errorf("%d are remembered", len(v))
	}
}

// Two copies run under one name. The log is never trimmed past the lagging one's commit position, whichever reported
// last.
func TestTheOlderWordHoldsTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := said()
		seq := uint64(0)
		commit := func(connection string, entry uint32) Duplicates {
			f := word("west.n", events.ClientConnected, entry)
			f.Directory = "d"
			twins := p.RecordReport("d", f.Client, connection, f.Mark)
			seq++
			p.Record(seq, f)
			return twins
		}
		commit("a", 300)
		var twins Duplicates
		for i := range uint32(10) {
			commit("b", 10+i)
			time.Sleep(5 * time.Second)
			twins = commit("a", 310+i)
			if got, want := p.Needed("d", "east.n", allFollowers), events.At(1, 10+i); got != want {
				t.Fatalf("after %d words of each the log may be cut below %v, and %v is needed", i, got, want)
			}
			time.Sleep(5 * time.Second)
		}
		if !twins.Confirmed || !p.Duplicated("d", "west.n") || twins.Least.Position != events.At(1, 19) || twins.Most.Position != events.At(1, 319) {
			t.Errorf("%+v", twins)
		}
	})
}

func TestSweptDirectoriesAreForgotten(t *testing.T) {
	t.Parallel()
	site, p := sitetest.Start(t, "east"), NewPositions()
	for _, f := range []events.Fact{
		&events.PositionCommitted{Directory: "removed", Client: "west.n"}, &events.PositionCommitted{Directory: "kept", Client: "west.n"},
		&events.PositionsSwept{Directories: []events.DirectoryID{"removed"}},
	} {
		if _, err := site.Bus.Publish(t.Context(), events.StreamPositions, f); err != nil {
			t.Fatal(err)
		}
	}
	p.Signal("removed")
	stop := sitetest.Run(t, func(ctx context.Context) error { _ = p.Follow(ctx, site.Bus); return nil })
	<-p.Known()
	stop()
	if len(p.followers) != 1 || len(p.Followers("kept")) != 1 || len(p.signals) != 0 {
		t.Errorf("%d directories have clients, and %d a signal", len(p.followers), len(p.signals))
	}
}
