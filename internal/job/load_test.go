package job

import (
	"testing"
	"time"
)

func TestPausesOfDirectoriesAddUp(t *testing.T) {
	rule := Rule{PauseFactor: 4, PauseMax: time.Second}
	var load Load
	now, step := time.Now(), 100*time.Millisecond
	for _, want := range []time.Duration{4 * step, 2 * 4 * step, rule.PauseMax} {
		if got := load.SharedPause(rule, step, now); got != want {
			t.Errorf("a pause of %s, want %s", got, want)
		}
	}
}
