package main

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestMomentsAsPeopleTypeThem(t *testing.T) {
	t.Parallel()
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 12, 18, 14, 30, 0, 0, berlin)
	back := func(d time.Duration) api.Moment { return api.Moment{Time: events.InstantOf(now.Add(-d))} }
	for want, texts := range map[api.Moment][]string{
		{}: {"now", "NOW"},
		back(10 * time.Minute): {
			"10m ago", "10 minutes  ago", "-10m", "14:20", " 14:20:00 ", "today 14:20", "13:20Z", "2026-12-18 14:20", "2026-12-18T14:20:00",
			"2026-12-18t13:20:00z", "2026-12-18 13:20:00 UTC", "2026-12-18 08:20:00 -0500", "2026-12-18T15:20+02:00", `"2026-12-18T13:20:00Z"`,
		},
		back(time.Nanosecond):             {"2026-12-18T13:29:59.999999999Z", "2026-12-18 14:29:59,999999999", "14:29:59.999999999"},
		back(5 * time.Hour):               {"9:30", "09:30"},
		back(23 * time.Hour):              {"15:30", "yesterday 15:30"},
		back(870 * time.Minute):           {"2026-12-18"},
		{Position: events.At(4097, 120)}:  {"4097.120", `{"tag":4097,"entry":120}`, "{\n  \"tag\": 4097,\n  \"entry\": 120\n}\n"},
		{Mark: "1.2.3"}:                   {"1.2.3"},
		{Mark: "2026-12-18-before-patch"}: {"2026-12-18-before-patch"},
	} {
		for _, text := range texts {
			if got, err := parsePointInTime(text, now); err != nil || got != want {
				t.Errorf("%q is %+v (%v), want %+v", text, got, err, want)
			}
			if refused := CheckMarkName(text) != nil; refused != (want.Mark == "") {
				t.Errorf("a mark %q is refused: %t", text, refused)
			}
		}
	}
	// None of these may be taken for the present, or be looked for among the marks.
	for _, text := range []string{
		"", "0.0", "{}", "{", "1.4294967296", "25:00", "2026-13-01", "01/02/2026", "-", "--10m", "long ago",
		"1970-01-01T00:00:00Z", "0001-01-01T00:00:00Z", "9999-01-01", "2026-10-25 02:30", "a*",
	} {
		if got, err := parsePointInTime(text, now); err == nil || CheckMarkName(text) == nil {
			t.Errorf("%q is %+v", text, got)
		}
	}
	if _, err := parsePointInTime("2026-10-25 02:30+02:00", now); err != nil {
		t.Errorf("the zone tells which one is meant: %v", err)
	}
}

func TestMinutesAndOperationsAreListedInOrder(t *testing.T) {
	t.Parallel()
	const minute = events.Instant(time.Minute)
	var text strings.Builder
	table := NewTable(&text, 0)
	aroundRows(table, api.Around{
		Minutes: []api.Minute{
			{Time: minute, Before: events.At(1, 1), Writes: 2, Bytes: 1024},
			{Time: 2 * minute, Before: events.At(1, 5), Discarded: 2048},
		},
		Operations: []api.Happened{{Reached: api.Reached{Time: minute * 3 / 2}, Before: events.At(1, 3), What: "image disk removed"}},
	})
	if err := table.Flush(); err != nil {
		t.Fatal(err)
	}
	want := `TIME                  BEFORE  WHAT
1970-01-01T00:01:00Z  1.1     writes in this minute: 2, 1KiB
1970-01-01T00:01:30Z  1.3     image disk removed
1970-01-01T00:02:00Z  1.5     writes in this minute: 0, 0B; 2KiB discarded or zeroed
`
	if text.String() != want {
		t.Errorf("got\n%s", &text)
	}
}
