package model

import (
	"slices"
	"testing"
	"time"
)

func TestDecodeNoticesTornAndMisplacedSectors(t *testing.T) {
	data := slices.Concat(Encode(Range{0, 2}, 7), Encode(Range{2, 1}, 0), Encode(Range{3, 1}, 9))
	if got := (Content{}).WithData(Range{0, 4}, data); got != (Content{7, 7, 0, 9}) {
		t.Fatalf("decoded %d", got[:4])
	}
	copy(data, data[SectorBytes:2*SectorBytes])
	clear(data[len(data)-100:])
	if got := (Content{}).WithData(Range{0, 4}, data); got != (Content{garbage, 7, 0, garbage}) {
		t.Errorf("decoded %d", got[:4])
	}
}

func TestLargeCellWithTwoWritesIsGarbage(t *testing.T) {
	r := Range{SmallCells + 1, 2}
	data := Encode(r, 7)
	copy(data[:SectorBytes], Encode(r, 8))
	if got := (Content{}).WithData(r, data); !slices.Equal(got[SmallCells:][:4], []Stamp{0, garbage, 7, 0}) {
		t.Errorf("decoded %d", got[SmallCells:])
	}
}

func at(second int64) time.Time { return time.Unix(second, 0) }

func TestAbsentTogether(t *testing.T) {
	early, late := NewHistory(), NewHistory()
	early.Confirm(at(10), Content{1})
	late.Confirm(at(20), Content{2})
	early.Confirm(at(30), Absent())
	if AbsentTogether(at(15), early, late) || !AbsentTogether(at(5), early, late) {
		t.Error("both were absent only until second 10")
	}
	late.Confirm(at(40), Absent())
	late.Confirm(at(50), Content{3})
	if !AbsentTogether(at(15), early, late) {
		t.Error("both were absent from second 40 to 50")
	}
}

func TestHistory(t *testing.T) {
	first, second, cached, unanswered := Content{1}, Content{1, 2}, Content{1, 2, 3}, Content{1, 4, 3}
	h := NewHistory()
	h.Confirm(at(10), first)
	h.Flush(at(10), at(10))
	h.Confirm(at(20), second)
	h.Confirm(at(24), cached)
	h.Flush(at(23), at(25))
	h.Offer(at(40), unanswered)

	for span, want := range map[Span][]Content{
		{To: at(5)}:                {Absent()},
		{From: at(21), To: at(22)}: {second},
		{From: at(50)}:             {cached, unanswered},

		{From: at(21), To: at(22), OnlyFlushed: true}: {first, second},
	} {
		if got := h.During(span); !slices.Equal(got, want) {
			t.Errorf("during %v: %v, want %v", span, got, want)
		}
	}
	for _, c := range []struct {
		content     Content
		after, want time.Time
	}{{Absent(), at(0), at(10)}, {Absent(), at(15), at(25)}, {first, at(0), at(25)}, {second, at(0), time.Time{}}} {
		if got := h.FirstMissed(c.content, c.after); !got.Equal(c.want) {
			t.Errorf("a copy with %v has lacked changes since %v, want %v", c.content, got, c.want)
		}
	}
	if got := h.Unflushed(at(24)); !slices.Equal(got, []Content{second}) || h.Unflushed(at(25)) != nil {
		t.Errorf("a power cut may bring back %v", got)
	}
	if got := h.Lacking(first); !slices.Equal(got, []Stamp{3}) { // write 2 may have been overwritten
		t.Errorf("lacking %d", got)
	}
}

func TestPowerCutDoesNotExcuseOneDiskAlone(t *testing.T) {
	h := NewHistory()
	h.Confirm(at(10), Content{1})
	h.Confirm(at(20), Content{2})
	h.Revive(at(40), Content{1})
	if !h.Lasted(Content{1}, at(15)) || h.Lasted(Content{1}, at(30)) || !h.Lasted(Content{1}, at(50)) {
		t.Error("the first content fits another disk's write only before second 20, or after the cut")
	}
}
