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

// NewLog returns a log that is kept if the test fails.
func NewLog(t testing.TB, process string) *Log {
	l := &Log{}
	t.Cleanup(func() { KeepLog(t, process, l.String()) })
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
