package seeded

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestCasesFollowFromTheSeed(t *testing.T) {
	check := func() (cases []uint64) {
		Check(t, func(t *rapid.T) { cases = append(cases, rapid.Uint64().Draw(t, "case")) })
		return cases
	}
	runWith := func(seed string) []uint64 {
		t.Setenv(Variable, seed)
		generators.Delete(t)
		return check()
	}
	first := runWith("")
	if slices.Equal(first, check()) {
		t.Error("a second round repeats the cases of the first")
	}
	if !slices.Equal(first, runWith("1")) {
		t.Error("the same seed gives other cases")
	}
	if slices.Equal(first, runWith("2")) {
		t.Error("another seed gives the same cases")
	}
}
