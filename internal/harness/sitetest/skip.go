package sitetest

import (
	"os"
	"testing"
)

func inCI() bool { return os.Getenv("CI") != "" }

// Long skips a slow test unless the tests are built with -tags long.
func Long(t testing.TB) {
	t.Helper()
	if !LongRun {
		t.Skip("slow test: run it with go test -tags long")
	}
}

// MediumRun reports whether the medium tests run: in CI, and with -tags long.
func MediumRun() bool { return inCI() || LongRun }

// Medium skips a test that every change must pass, but that takes too long for the run between two edits.
func Medium(t testing.TB) {
	t.Helper()
	if !MediumRun() {
		t.Skip("medium test: run it with CI=1 or -tags long")
	}
}

// Missing skips a test for a tool that this machine lacks. In CI it fails the test: a skip would go unnoticed there.
func Missing(t testing.TB, what string) {
	t.Helper()
	if inCI() {
		t.Fatal(what)
	}
	t.Skip("SKIPPED: " + what)
}
