package quantity

import (
	"math"
	"testing"
	"time"
)

func TestParseSize(t *testing.T) {
	for text, want := range map[string]uint64{
		"512": 512, "512B": 512, "64KiB": 64 << 10, "64K": 64 << 10, "64k": 64 << 10,
		"3MiB": 3 << 20, "1GiB": 1 << 30, "10G": 10 << 30, "2T": 2 << 40, "10Gi": 10 << 30, "512 mi": 512 << 20,
		"1 GiB": 1 << 30, " 1 ": 1, "1.5g": 3 << 29, "1.5 GiB": 3 << 29, "1,5 GiB": 3 << 29, "10 G": 10 << 30, "0.125G": 1 << 27,
		"1.3G": 1395864576, "0.1K": 512, "1.25 t": 5 << 38, "1\u00a0GiB": 1 << 30, "7EiB": 7 << 60,
		"9223372036854775807": math.MaxInt64,
	} {
		if got, err := ParseSize(text); err != nil || got != want {
			t.Errorf("parseSize(%q) = %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{
		"", "0", "0K", "0.0", "-1", "+1", "G", "10X", "10KB", "10 GB", "1iB", "1i", "1,500", "1.500G", "1.5.2", "1,234,567", ".5G", "1.", "1.5", "0,5", "1.5B", "1e3", "1/2", "1KiBB", "0x10",
		"8EiB", "9223372036854775808", "99999999999999999999", "1_000", "٣",
	} {
		if got, err := ParseSize(text); err == nil {
			t.Errorf("parseSize(%q) = %d, it should be refused", text, got)
		}
	}
}

func TestParseRate(t *testing.T) {
	for text, want := range map[string]uint64{
		"10MiB": 10 << 20, "10Mi/s": 10 << 20, "10 MiB/s": 10 << 20, "1.5m/s": 3 << 19, "100Mbit/s": 12500000, "2 Mbit": 250000, "256 kbit/s": 32000,
		"10MB/s": 10e6, "50Mbps": 6250000,
	} {
		if got, err := ParseRate(text); err != nil || got != want {
			t.Errorf("ParseRate(%q) = %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "fast", "10mb/s", "1 bit/s", "/s", "10MiB/h"} {
		if got, err := ParseRate(text); err == nil {
			t.Errorf("ParseRate(%q) = %d, it should be refused", text, got)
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

func TestDurationsArePrinted(t *testing.T) {
	for seconds, want := range map[float64]string{
		-1:        "-1s|0s|0 s",
		0:         "0s|0s|0 s",
		0.01:      "0s|<1s|0 s",
		3:         "3s|3s|3 s",
		9.94:      "9.9s|10s|9.9 s",
		9.96:      "10s|10s|10 s",
		12.4:      "12.4s|12s|12 s",
		59.6:      "59.6s|60s|1 min",
		120:       "2m0s|2m|2 min",
		3661:      "1h1m1s|61m|1 h 1 min",
		51 * hour: "51h0m0s|2d|2 d 3 h",
	} {
		if got := Seconds(seconds) + "|" + Age(seconds) + "|" + Spaced(seconds); got != want {
			t.Errorf("%v seconds: %q, want %q", seconds, got, want)
		}
	}
}
