package guest

import (
	"errors"
	"testing"
)

func TestFailedStartGivesTheHooksOwnWords(t *testing.T) {
	const prefix = "Hook script execution failed: internal error: Child process (LC_ALL=C " + HookFile + " web prepare begin -) unexpected exit status 5:"
	for text, want := range map[string]string{prefix + " tidemark: web was redefined\n": "web was redefined", prefix: prefix, "no\nmemory": "no memory"} {
		if got := startFailure(errors.New(text)); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
