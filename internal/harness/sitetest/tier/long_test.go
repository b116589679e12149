//go:build long

package tier

import "testing"

func TestTagLong(t *testing.T) {
	if !MediumRun() || !LongRun() {
		t.Errorf("medium: %v, long: %v", MediumRun(), LongRun())
	}
}
