package model

import (
	"slices"
	"testing"
	"time"
)

func TestDecodeNoticesTornAndMisplacedSectors(t *testing.T) {
	c := Content{7, 7, 0, 9}
	data := c.Encode(0, 4)
	if got := Decode(data); got != c {
		t.Fatalf("decoded %d", got[:4])
	}
	copy(data, data[SectorBytes:2*SectorBytes])
	clear(data[len(data)-100:])
	if got := Decode(data); got != (Content{garbage, 7, 0, garbage}) {
		t.Errorf("decoded %d", got[:4])
	}
}

func TestHistory(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	first, second, cached, unanswered := Content{1}, Content{1, 2}, Content{1, 2, 3}, Content{1, 4, 3}
	h := NewHistory()
	h.Confirm(at(10), first)
	h.Flush(at(10))
	h.Confirm(at(20), second)
	h.Flush(at(25))
	h.Confirm(at(30), cached)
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
	if got := h.Lacking(first); !slices.Equal(got, []Stamp{3}) { // write 2 may have been overwritten
		t.Errorf("lacking %d", got)
	}
}
