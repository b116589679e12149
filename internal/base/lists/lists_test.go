package lists

import (
	"slices"
	"strconv"
	"testing"
)

func TestMapKeepsTheOrderAndIsNeverNil(t *testing.T) {
	if got := Map([]int{2, 1}, strconv.Itoa); !slices.Equal(got, []string{"2", "1"}) {
		t.Errorf("got %q", got)
	}
	if Map(nil, strconv.Itoa) == nil {
		t.Error("an empty result is nil")
	}
}

func TestFindAndCount(t *testing.T) {
	even := func(n int) bool { return n%2 == 0 }
	if first, found := Find([]int{1, 4, 2}, even); first != 4 || !found {
		t.Errorf("with matches: %d, %t", first, found)
	}
	if first, found := Find([]int{1}, even); first != 0 || found {
		t.Errorf("without a match: %d, %t", first, found)
	}
	if n := Count([]int{1, 4, 2}, even); n != 2 {
		t.Errorf("counted %d", n)
	}
}
