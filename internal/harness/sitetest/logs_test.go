package sitetest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// failedTest stands in for a test that has failed.
type failedTest struct {
	testing.TB
	output strings.Builder
}

func (*failedTest) Failed() bool                      { return true }
func (*failedTest) Name() string                      { return "TestKill/the owner's disk" }
func (f *failedTest) Logf(format string, args ...any) { fmt.Fprintf(&f.output, format, args...) }

func TestOnlyFailedTestsKeepLogs(t *testing.T) {
	dir, failed := t.TempDir(), &failedTest{TB: t}
	t.Setenv(LogsVariable, dir)
	log := strings.Repeat("line\n", logShown) + "last words"
	KeepLog(t, "west", log)
	KeepLog(failed, "east/serve", log)
	files, _ := filepath.Glob(filepath.Join(dir, "*", "*"))
	if len(files) != 1 {
		t.Fatalf("kept %q, want one file", files)
	}
	if kept, err := os.ReadFile(files[0]); string(kept) != log {
		t.Errorf("kept %d of %d bytes: %v", len(kept), len(log), err)
	}
	if out := failed.output.String(); !strings.Contains(out, files[0]) || !strings.HasSuffix(out, "last words") {
		t.Errorf("the output lacks the file's name or the log's end: %s", out)
	}
}

// watchedTest counts errors instead of failing.
type watchedTest struct {
	testing.TB
	errors int
}

func (w *watchedTest) Errorf(string, ...any) { w.errors++ }
func (*watchedTest) Logf(string, ...any)     {}

func TestBrokenInvariantFailsTheTest(t *testing.T) {
	for line, want := range map[string]int{"all is well\n": 0, "error=\"broken invariant: two owners\"\n": 2} {
		w := &watchedTest{}
		t.Run("logs", func(t *testing.T) {
			w.TB = t
			_, _ = fmt.Fprint(NewLog(w, "east"), line)
			_, _ = fmt.Fprint(testWriter{w}, line)
		})
		if w.errors != want {
			t.Errorf("%q gives %d errors, want %d", line, w.errors, want)
		}
	}
}
