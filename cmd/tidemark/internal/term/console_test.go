package term

import (
	"strings"
	"testing"
)

// An error can quote a guest's agent, or a stored definition.
func TestMessagesAreOnlyText(t *testing.T) {
	var printed strings.Builder
	(&Console{Messages: &printed}).Warn("a\x1b[2J\rb\nc")
	if got, want := printed.String(), "warning: a\ufffd[2J\ufffdb\nc\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A pipe often ends at a terminal too, as with grep or less -R.
func TestTablesAreOnlyText(t *testing.T) {
	for _, width := range []int{0, 80} {
		var printed strings.Builder
		table := NewTable(&printed, width)
		table.Row("key", "a\x1b[2Jb")
		table.Line("c\x1b[2Jd")
		if err := table.Flush(); err != nil {
			t.Fatal(err)
		}
		if got, want := printed.String(), "key  a\ufffd[2Jb\nc\ufffd[2Jd\n"; got != want {
			t.Errorf("width %d: got %q, want %q", width, got, want)
		}
	}
}
