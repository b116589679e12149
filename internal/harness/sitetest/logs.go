package sitetest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
)

// LogsVariable names the folder for the logs of failed tests. The default is the system's temporary folder.
const LogsVariable = "TIDEMARK_TEST_LOGS"

// logShown is how many bytes of a log's end a failed test prints.
const logShown = 6 << 10

// BrokenInvariant is in every log line and error that reports one.
const BrokenInvariant = "broken invariant"

// checkInvariants fails the test if a log reports a broken invariant.
func checkInvariants(t testing.TB, log string) {
	for line := range strings.Lines(log) {
		if strings.Contains(line, BrokenInvariant) {
			t.Errorf("a log says: %s", line)
			return
		}
	}
}

// KeepLog saves the log of a process if the test has failed, and prints the file's name and the log's end.
// Harnesses call it in a cleanup.
func KeepLog(t testing.TB, process, log string) {
	t.Helper()
	if !t.Failed() {
		return
	}
	safe := regexp.MustCompile(`[^\w.-]+`)
	test := safe.ReplaceAllString(t.Name(), "_")
	dir, err := os.MkdirTemp(os.Getenv(LogsVariable), test[:min(len(test), 100)]+"-")
	file := filepath.Join(dir, safe.ReplaceAllString(process, "_")+".log")
	if err == nil {
		err = os.WriteFile(file, []byte(log), 0o600)
	}
	if err != nil {
		t.Logf("the log of %s cannot be saved (%v):\n%s", process, err, log)
		return
	}
	t.Logf("the log of %s is kept in %s, and ends with:\n%s", process, file, log[max(0, len(log)-logShown):])
}

// Log collects a log that several goroutines write while the test reads it.
type Log struct {
	mu   sync.Mutex
	text strings.Builder
}

// NewLog returns a log that is kept if the test fails. A broken invariant in it fails the test.
func NewLog(t testing.TB, process string) *Log {
	l := &Log{}
	t.Cleanup(func() {
		checkInvariants(t, l.String())
		KeepLog(t, process, l.String())
	})
	return l
}

// Write implements [io.Writer].
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

// String returns what was written so far.
func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}
