//go:build medium && !long

package tier

import "testing"

func TestTagMedium(t *testing.T) {
	if !MediumRun() || LongRun() {
		t.Errorf("medium: %v, long: %v", MediumRun(), LongRun())
	}
}
