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
