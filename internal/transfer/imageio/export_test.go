package imageio

import (
	"slices"
	"testing"
)

func TestChecksBecomeRarer(t *testing.T) {
	var due []int
	for reads := range 10_000 {
		if checkIsDue(reads) {
			due = append(due, reads)
		}
	}
	if !slices.Equal(due, []int{512, 1024, 2048, 4096, 8192}) {
		t.Errorf("checks at the reads %v", due)
	}
}
