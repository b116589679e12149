package main

import (
	"io"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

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

// TestFlagsTakeWhatPeopleType: no command has a reader of sizes or times of its own.
func TestFlagsTakeWhatPeopleType(t *testing.T) {
	typed := map[string]string{"duration": "7 days", "size": "1.5 GiB", "rate": "10 MiB/s"}
	var look func(cmd *cobra.Command)
	look = func(cmd *cobra.Command) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if text, known := typed[f.Value.Type()]; known {
				if err := f.Value.Set(text); err != nil {
					t.Errorf("%s --%s: %v", cmd.CommandPath(), f.Name, err)
				}
			}
		})
		for _, sub := range cmd.Commands() {
			look(sub)
		}
	}
	look(newRoot(&cli{Console: Console{Out: io.Discard, Messages: io.Discard}}))
}
