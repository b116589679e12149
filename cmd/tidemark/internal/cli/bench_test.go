package cli

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestCompareRefusesWrongUsage(t *testing.T) {
	for flag, want := range map[string]string{
		"--rounds=0":                   "--rounds is 1 to",
		"--duration=1ms":               "--duration is at least",
		"--size=1MiB":                  "--size is at least",
		"--rows=write":                 "they are randwrite-1, ",
		"--with=--durable":             "unknown flag",
		"--build=missing":              "no such file",
		"--build=/bin/sh":              "it does not run",
		"--build=/bin/echo":            "no build of Tidemark",
		"--with=relaxed":               "no flag of serve",
		"--with=--data elsewhere":      "--data cannot be changed",
		"--with=--listen ::1":          "--listen cannot be changed",
		"--with=--nats-url nats://a:1": "--nats-url cannot be changed",
	} {
		if code, _, messages := tidemark(t, "", "bench", "compare", "--dir", filepath.Join(t.TempDir(), "none"), flag); code != 2 || !strings.Contains(messages, want) {
			t.Errorf("%s: exit code %d: %s", flag, code, messages)
		}
	}
}
