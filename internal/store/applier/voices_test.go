package applier

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
)

// heard returns the voices after words like "a100": connection a, entry 100; each second one.
func heard(words string) (v voices, now time.Time) {
	now = time.Now()
	for _, word := range strings.Fields(words) {
		now = now.Add(time.Second)
		entry, err := strconv.ParseUint(word[1:], 10, 32)
		if err != nil {
			panic(err)
		}
		v = v.said(word[:1], events.Mark{Position: events.At(1, uint32(entry))}, now)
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
		{"started again a while ago", "a10 a20 b20 b30 b40", false, voiceKept, 40},
		{"dialled again and again", "a10 b10 c10 d10 e10 f20 g20", false, voiceKept, 20},
		{"a word arrives late, over each link", "a10 b10 a11 b12 c12 b13 c14 d14 c15 d16", false, voiceKept, 16},
		{"a copy that is ahead", "a10 b300 a20 b310", false, 0, 20},
		{"a copy that is behind", "a300 b10 a310", false, voiceKept, 10},
		{"it may be none", "a300 b10 a310", false, voiceBehindKept, 310},
		{"two", "a300 b10 a310 b20 a320 b30 a330 b40", true, 0, 40},
		{"two, one of them slow", "a300 b10 a310 b20 a320 b30 a330 b30 a340 a350", true, 5 * time.Minute, 30},
		{"not sure yet", "a300 b10 a310 b20 a320 b30", false, 0, 30},
		{"two that say the same", "a10 b10 a10 b10 a10 b10 a10 b10", true, 0, 10},
	} {
		v, now := heard(c.words)
		if got := v.marks(now.Add(c.later)); v.twice() != c.twice || got[0].Position.Entry() != c.least {
			t.Errorf("%s: twice %v, the least is %v", c.name, v.twice(), got[0].Position)
		}
	}
}

// When one of two copies is gone, the other one is soon alone: by its words, not by time alone, so
// that two copies of a directory that is seldom written to are noticed as well.
func TestVoicesFallSilent(t *testing.T) {
	v, now := heard("a300 b10 a310 b20 a320 b30 a330 b40")
	for i := range 2 * voiceMissed {
		if i < voiceMissed && !v.twice() {
			t.Fatalf("forgotten after %d words", i)
		}
		now = now.Add(voiceSilence)
		v = v.said("a", events.Mark{Position: events.At(1, 400)}, now)
	}
	if v.twice() || len(v) != 1 {
		t.Errorf("%+v", v)
	}
	for i := range 10 * voicesMax {
		v = v.said(fmt.Sprint(i), events.Mark{}, now)
	}
	if len(v) > voicesMax {
		t.Errorf("%d are remembered", len(v))
	}
}

// Two copies run under one name. The log is never cut below what the one that is behind has
// committed, whoever spoke last.
func TestTheOlderWordHoldsTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := said()
		seq := uint64(0)
		commit := func(connection string, entry uint32) Twins {
			f := word("west.n", events.ClientConnected, entry)
			f.Directory = "d"
			twins := p.Said("d", f.Client, connection, f.Mark)
			seq++
			p.Note(seq, f)
			return twins
		}
		commit("a", 300)
		var twins Twins
		for i := range uint32(10) {
			commit("b", 10+i)
			time.Sleep(5 * time.Second)
			twins = commit("a", 310+i)
			if got, want := p.Needed("d", "east.n", everybody), events.At(1, 10+i); got != want {
				t.Fatalf("after %d words of each the log may be cut below %v, and %v is needed", i, got, want)
			}
			time.Sleep(5 * time.Second)
		}
		if !twins.Twice || !p.Twice("d", "west.n") || twins.Least.Position != events.At(1, 19) || twins.Most.Position != events.At(1, 319) {
			t.Errorf("%+v", twins)
		}
	})
}
