package cli

import (
	"testing"

	"tidemark/internal/proto/api"
)

func TestProgressOfAJobWithoutDataHasNoSize(t *testing.T) {
	for want, job := range map[string]api.Job{"": {}, "0%": {End: 1}, "100%": {Cur: 1, End: 1}, "50% of 2KiB": {Cur: 1024, End: 2048}} {
		if got := jobProgress(job); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
