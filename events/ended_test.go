package events

import (
	"strings"
	"testing"
)

func TestEndedPathKeepsTheStreams(t *testing.T) {
	for _, path := range []string{"/", "/db", "/a/b.ended-ffffffff", "/" + strings.Repeat("x", nameBytesMax)} {
		want := JournalStream(DirectoryName{"vms", path}, sampleID)
		for range 2 { // a revived copy can end again
			path = EndedPath(path, sampleID)
			if clean, err := CleanPath(path); clean != path {
				t.Errorf("%q is no clean path: %v", path, err)
			}
			if got := JournalStream(DirectoryName{"vms", path}, sampleID); got != want {
				t.Errorf("the journal of %q is %s, want %s", path, got, want)
			}
		}
	}
}
