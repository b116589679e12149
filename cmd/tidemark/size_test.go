package main

import (
	"math"
	"testing"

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
