package wait

import (
	"math"
	"testing"
	"time"
)

func TestBackoffDoublesUpToItsLimit(t *testing.T) {
	b := Backoff{First: time.Second, Max: 5 * time.Second}
	for range 2 {
		for _, want := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second, b.Max, b.Max} {
			if got := b.Next(); got != want {
				t.Fatalf("got %s, want %s", got, want)
			}
		}
		b.Reset()
	}
}

func TestDelayDoesNotOverflow(t *testing.T) {
	for n, want := range map[int]time.Duration{-1: time.Second, 34: time.Hour, 64: time.Hour, math.MaxInt: time.Hour} {
		if got := Delay(time.Second, time.Hour, n); got != want {
			t.Errorf("after %d doublings: got %s, want %s", n, got, want)
		}
	}
}

func TestJitterStaysInTheUpperHalf(t *testing.T) {
	for d := range time.Duration(100) {
		if got := Jitter(d); got < d/2 || got > d {
			t.Errorf("%d became %d", d, got)
		}
	}
}
