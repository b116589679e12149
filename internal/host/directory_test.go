package host

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/wait"
)

func TestReopenLoopPacesAttempts(t *testing.T) {
	t.Parallel()
	const s = time.Second
	// The third attempt is repeated at once. The fifth lasts exactly ResetAfter, and the sixth longer.
	lasts := []time.Duration{0, 0, 0, 0, 10 * s, 11 * s, 0, 0}
	for name, c := range map[string]struct {
		resetAfter time.Duration
		starts     []time.Duration
		failures   int
	}{
		"reset":       {10 * s, []time.Duration{0, s, 3 * s, 3 * s, 7 * s, 22 * s, 34 * s, 36 * s}, 2},
		"never reset": {0, []time.Duration{0, s, 3 * s, 3 * s, 7 * s, 22 * s, 38 * s, 43 * s}, 6},
	} {
		synctest.Test(t, func(t *testing.T) {
			loop := ReopenLoop{Backoff: wait.Backoff{First: s, Max: 5 * s}, ResetAfter: c.resetAfter}
			began := time.Now()
			var starts []time.Duration
			attempt := func(context.Context) error {
				starts = append(starts, time.Since(began))
				time.Sleep(lasts[len(starts)-1])
				return io.EOF
			}
			loop.Run(t.Context(), attempt, func(context.Context, error) Decision {
				switch len(starts) {
				case 3:
					return ReopenNow()
				case len(lasts):
					return StopReopening()
				}
				loop.Failures++
				return ReopenAfter(time.Sleep)
			})
			if !slices.Equal(starts, c.starts) || loop.Failures != c.failures {
				t.Errorf("%s: attempts at %v, %d failures; want %v, %d", name, starts, loop.Failures, c.starts, c.failures)
			}
		})
	}
}

func TestReopenLoopClassifiesTheAttemptThatEndsWithItsContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var loop ReopenLoop
		var results []error
		loop.Run(ctx, func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }, func(_ context.Context, err error) Decision {
			results = append(results, err)
			return ReopenNow()
		})
		if len(results) != 1 || !errors.Is(results[0], context.DeadlineExceeded) {
			t.Errorf("classified %v", results)
		}
	})
}
