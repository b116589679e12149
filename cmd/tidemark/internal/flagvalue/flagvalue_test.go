package flagvalue

import (
	"math"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func TestParseSize(t *testing.T) {
	for text, want := range map[string]uint64{
		"512": 512, "512B": 512, "64KiB": 64 << 10, "64K": 64 << 10, "64k": 64 << 10,
		"3MiB": 3 << 20, "1GiB": 1 << 30, "10G": 10 << 30, "2T": 2 << 40,
		"1 GiB": 1 << 30, " 1 ": 1, "1.5g": 3 << 29, "1.5 GiB": 3 << 29, "1,5 GiB": 3 << 29, "10 G": 10 << 30, "0.125G": 1 << 27,
		"1.3G": 1395864576, "0.1K": 512, "1.25 t": 5 << 38, "1\u00a0GiB": 1 << 30, "7EiB": 7 << 60,
		"9223372036854775807": math.MaxInt64,
	} {
		if got, err := ParseSize(text); err != nil || got != want {
			t.Errorf("parseSize(%q) = %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{
		"", "0", "0K", "0.0", "-1", "+1", "G", "10X", "10KB", "10 GB", "1iB", "1,500", "1.500G", "1.5.2", "1,234,567", ".5G", "1.", "1.5", "0,5", "1.5B", "1e3", "1/2", "1KiBB", "0x10",
		"8EiB", "9223372036854775808", "99999999999999999999", "1_000", "٣",
	} {
		if got, err := ParseSize(text); err == nil {
			t.Errorf("parseSize(%q) = %d, it should be refused", text, got)
		}
	}
}

func TestParseRate(t *testing.T) {
	for text, want := range map[string]uint64{
		"10MiB": 10 << 20, "10 MiB/s": 10 << 20, "1.5m/s": 3 << 19, "100Mbit/s": 12500000, "2 Mbit": 250000, "256 kbit/s": 32000,
	} {
		if got, err := parseRate(text); err != nil || got != want {
			t.Errorf("parseRate(%q) = %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "fast", "10MB/s", "1 bit/s", "/s", "10MiB/h"} {
		if got, err := parseRate(text); err == nil {
			t.Errorf("parseRate(%q) = %d, it should be refused", text, got)
		}
	}
}

func TestFormatSizeIsReadBack(t *testing.T) {
	for n, want := range map[uint64]string{
		1: "1B", 1023: "1023B", 1024: "1KiB", 1536: "1.5KiB", 64 << 20: "64MiB", 5 << 40: "5TiB", 1 << 60: "1EiB", 0: "0B",
	} {
		text := overview.Size(n)
		if text != want {
			t.Errorf("overview.Size(%d) = %q, want %q", n, text, want)
		}
		if back, err := ParseSize(text); n != 0 && n != 1536 && (err != nil || back != n) {
			t.Errorf("%q reads as %d, %v", text, back, err)
		}
	}
}

func TestParseDuration(t *testing.T) {
	const day = 24 * time.Hour
	for text, want := range map[string]time.Duration{
		"0": 0, "90s": 90 * time.Second, "1h30m": 90 * time.Minute, "7d": 7 * day, "1.5h": 90 * time.Minute, "1,5 h": 90 * time.Minute,
		"7 days": 7 * day, "2w": 14 * day, "1 week": 7 * day, "30 min": 30 * time.Minute, "1d 12h": 36 * time.Hour, "10 sec": 10 * time.Second,
		"2 hours": 2 * time.Hour, "1 s": time.Second, "250 ms": 250 * time.Millisecond, "-1h": -time.Hour,
	} {
		if got, err := ParseDuration(text); err != nil || got != want {
			t.Errorf("parseDuration(%q) = %s, %v; want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"", " ", "30", "d", "1M", "1 month", "7 dais", "1,500h", "99999999w", "soon", "2026-12-18 14:03"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("parseDuration(%q) = %s, it should be refused", text, got)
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
