package repair

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/store"
)

func damageAt(index, from, to uint64) store.Damage {
	return store.Damage{Layer: 1, Index: index, Blocks: store.BlockRange(from, to)}
}

func TestBatchesCoverEachBlockOnce(t *testing.T) {
	damage := []store.Damage{damageAt(0, 0, 1), damageAt(1, 5, 7), damageAt(2, 0, 150), damageAt(3, 9, 10)}
	all := slices.Collect(batches(damage, 64))
	var sizes []uint64
	for _, batch := range all {
		sizes = append(sizes, count(batch))
	}
	if rest := without(damage, slices.Concat(all...)); len(rest) > 0 || !slices.Equal(sizes, []uint64{3, 64, 64, 23}) {
		t.Errorf("batches of %v blocks omit %v", sizes, rest)
	}
}

func TestEventsOfABurstAddUp(t *testing.T) {
	var waiting []Repaired
	for i := range uint64(1000) {
		waiting = collect(waiting, Repaired{Image: fmt.Sprint("disk", i%100), Offset: i * 4096, Length: 4096, Blocks: 1, Source: "node n2"})
	}
	sum := uint64(0)
	for _, r := range waiting {
		sum += r.Blocks
	}
	if want := (Repaired{"disk0", 0, 901 * 4096, 10, "node n2"}); len(waiting) != announcedMax || sum != 1000 || waiting[0] != want {
		t.Errorf("%d events count %d blocks, the first is %+v", len(waiting), sum, waiting[0])
	}
}

func TestWhatMakesADiskFailing(t *testing.T) {
	rot := func(t *Tally, i uint64, now time.Time) { t.cured([]store.Damage{damageAt(i, 0, 64)}, now) }
	same := func(t *Tally, _ uint64, now time.Time) { t.cured([]store.Damage{damageAt(0, 0, 1)}, now) }
	unreadable := func(t *Tally, _ uint64, now time.Time) { t.readFailed("no", now) }
	unwritable := func(t *Tally, _ uint64, now time.Time) { t.writeFailed(errors.New("no"), now) }
	full := func(t *Tally, _ uint64, now time.Time) { t.writeFailed(syscall.ENOSPC, now) }
	for name, c := range map[string]struct {
		happens func(*Tally, uint64, time.Time)
		times   uint64
		every   time.Duration
		failing bool
	}{
		"much rot":                    {rot, 500, time.Second, false},
		"one burst of I/O errors":     {unreadable, 500, 10 * time.Millisecond, false},
		"I/O errors again and again":  {unreadable, 5, time.Minute, true},
		"rare I/O errors":             {unreadable, 50, 20 * time.Minute, false},
		"a repair that does not hold": {same, 5, time.Millisecond, true},
		"a block that rots twice":     {same, 2, time.Minute, false},
		"a moment of failed writes":   {unwritable, 50, time.Millisecond, false},
		"writes that keep failing":    {unwritable, 3, time.Second, true},
		"a full disk":                 {full, 50, time.Second, false},
	} {
		var tally Tally
		now := time.Unix(1, 0)
		for i := range c.times {
			now = now.Add(c.every)
			c.happens(&tally, i, now)
		}
		if err := tally.Failing(now); (err != nil) != c.failing || tally.Failing(now.Add(symptomsWindow+1)) != nil {
			t.Errorf("%s: %v, or it does not end", name, err)
		}
	}
}

func TestADelayIsWaitedOutOnce(t *testing.T) {
	const limit = 4 * time.Second
	var d delays
	at := func(seconds int64) time.Time { return time.Unix(1000+seconds, 0) }
	if d.observe("n2", ErrNoAnswer, at(0), at(3)); d.exceeds("n2", limit, at(3)) || d.skip("n2", limit, at(3)) != nil {
		t.Error("one lost request counts as a long silence")
	}
	if d.observe("n2", ErrNoAnswer, at(3), at(6)); !d.exceeds("n2", limit, at(6)) || d.skip("n2", limit, at(7)) == nil || d.skip("n2", limit, at(18)) != nil {
		t.Error("a copy that hangs is waited for again, or never asked again")
	}
	if d.observe("n2", ErrNoAnswer, at(18), at(18)); !d.exceeds("n2", limit, at(18)) || d.skip("n2", limit, at(18)) != nil {
		t.Error("a copy that fails at once is waited for, or not asked")
	}
	if d.observe("n2", ErrNoAnswer, at(900), at(901)); d.exceeds("n2", limit, at(901)) {
		t.Error("an old silence counts against a new one")
	}
}

func TestTagsBeforeTheCommonOneAreCommon(t *testing.T) {
	tag := func(n events.Tag) events.TagClaimed {
		return events.TagClaimed{Tag: n, Mark: events.Mark{Position: events.At(n, 0)}}
	}
	ours := []events.TagClaimed{tag(1), tag(2), tag(3)}
	if got := withCommonTags([]events.TagClaimed{tag(3), tag(4)}, ours); len(got) != 4 || got[0].Tag != 1 {
		t.Errorf("%+v", got)
	}
	if got := withCommonTags([]events.TagClaimed{tag(7)}, ours); len(got) != 1 {
		t.Errorf("without a common tag: %+v", got)
	}
}
