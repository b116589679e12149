package flagvalue

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
)

func TestFormatSizeIsReadBack(t *testing.T) {
	for n, want := range map[uint64]string{
		1: "1B", 1023: "1023B", 1024: "1KiB", 1536: "1.5KiB", 64 << 20: "64MiB", 5 << 40: "5TiB", 1 << 60: "1EiB", 0: "0B",
	} {
		text := quantity.Size(n)
		if text != want {
			t.Errorf("quantity.Size(%d) = %q, want %q", n, text, want)
		}
		if back, err := quantity.ParseSize(text); n != 0 && n != 1536 && (err != nil || back != n) {
			t.Errorf("%q reads as %d, %v", text, back, err)
		}
	}
}

func TestParseMoment(t *testing.T) {
	zone := time.FixedZone("", 3600)
	want := time.Date(2026, 12, 18, 14, 3, 0, 0, zone)
	for _, text := range []string{"2026-12-18 14:03", "2026-12-18T14:03", "2026-12-18 14:03:00", "2026-12-18T13:03:00Z", "2026-12-18  13:03Z", "2026-12-18 14:03+01:00"} {
		if got, ok := parseTimestamp(text, zone); !ok || !got.Equal(want) {
			t.Errorf("parseMoment(%q) = %s, %t", text, got, ok)
		}
	}
	for _, text := range []string{"", "18.12.2026", "12/18/2026 14:03", "2026-18-12", "14:03", "7d"} {
		if got, ok := parseTimestamp(text, zone); ok {
			t.Errorf("parseMoment(%q) = %s", text, got)
		}
	}
}

func TestMomentsAsPeopleTypeThem(t *testing.T) {
	t.Parallel()
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 12, 18, 14, 30, 0, 0, berlin)
	back := func(d time.Duration) api.PointInTime { return api.PointInTime{Time: events.InstantOf(now.Add(-d))} }
	for want, texts := range map[api.PointInTime][]string{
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
