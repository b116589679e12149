package bench

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd"
)

// Each measurement runs once, small: it must work, and every figure must be one.
func TestMeasurements(t *testing.T) {
	tier.Long(t)
	for name, measure := range map[string]func(context.Context, Options) ([]Result, error){
		"append": Append, "write": Write, "replay": Replay,
	} {
		t.Run(name, func(t *testing.T) {
			results, err := measure(t.Context(), Options{
				Dir: t.TempDir(), Duration: 100 * time.Millisecond, Rounds: 1,
				Size: 32 << 20, Block: 4096, Depth: 64, Log: slog.New(slog.DiscardHandler),
			})
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range results {
				if r.Product <= 0 || r.Baseline < 0 || r.What != "" && r.Ratio <= 0 {
					t.Errorf("nothing was measured: %+v", r)
				}
			}
		})
	}
}

func TestMedian(t *testing.T) {
	if got := median([]float64{3, 1, 2}); got != 2 {
		t.Errorf("median of 3, 1, 2 is %v", got)
	}
	if got := median(nil); got != 0 {
		t.Errorf("median of nothing is %v", got)
	}
}

// failingDevice takes a second for each write, and then fails it.
type failingDevice struct{ nbd.Device }

func (failingDevice) Write(_ context.Context, _ []byte, _ uint64, _ bool, done func(error)) {
	<-time.After(time.Second)
	done(io.ErrClosedPipe)
}

func TestErrorOfALastWriteFailsTheRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := Options{Block: 512, Size: 4096, Depth: 4, Duration: time.Second}
		if rate, err := submit(t.Context(), o, failingDevice{}, false); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("%v writes per second, and the error %v", rate, err)
		}
	})
}
