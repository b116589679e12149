// Package seeded gives tests random choices that are the same in every run, unless [Variable] sets another seed.
// The seed fixes a test's choices, not the order in which its goroutines and processes run.
package seeded

import (
	"cmp"
	"flag"
	"hash/crc32"
	"iter"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"

	"pgregory.net/rapid"
)

// Variable is the environment variable that sets the seed. The default is 1.
const Variable = "TIDEMARK_TEST_SEED"

//nolint:gochecknoglobals // shared by the tests of one process, like the flags of rapid
var (
	generators sync.Map   // the *rand.Rand of each running test
	rapidFlags sync.Mutex // rapid takes its seed only from a flag
)

// Seed returns the seed, and logs it.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv(Variable), "1"), 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", Variable, err)
	}
	t.Logf("%s=%d", Variable, seed)
	return seed
}

// Rand returns the test's generator, which is safe for concurrent use. Its numbers depend only on the seed and on
// the test's name, so a test makes the same choices alone and among others.
func Rand(t testing.TB) *rand.Rand {
	t.Helper()
	r, known := generators.Load(t)
	if !known {
		source := rand.NewPCG(Seed(t), uint64(crc32.ChecksumIEEE([]byte(t.Name()))))
		r, _ = generators.LoadOrStore(t, rand.New(&lockedSource{source: source}))
		t.Cleanup(func() { generators.Delete(t) })
	}
	return r.(*rand.Rand) //nolint:errcheck // the map has no other values
}

// Fork returns a generator for one of a test's concurrent workers, so that the number of choices which the worker
// gets to make does not change those of the others.
func Fork(t testing.TB) *rand.Rand {
	t.Helper()
	return rand.New(rand.NewPCG(Rand(t).Uint64(), 0))
}

// Each yields the seeds from 0 to n-1, for a test that tries them all. It logs the first one that fails.
func Each(t testing.TB, n uint64) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		var seed uint64
		defer func() { // t.Fatal ends the goroutine
			if t.Failed() {
				t.Logf("failed with seed %d", seed)
			}
		}()
		for seed < n && yield(seed) && !t.Failed() {
			seed++
		}
	}
}

type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}

// Check is [rapid.Check] with a seed from [Rand], so that each call tries other cases. The flag -rapid.seed, which
// rapid suggests after a failure, takes precedence.
func Check(t *testing.T, property func(*rapid.T)) {
	t.Helper()
	rapidFlags.Lock()
	defer rapidFlags.Unlock()
	if seed := flag.Lookup("rapid.seed").Value; seed.String() == "0" {
		_ = seed.Set(strconv.FormatUint(Rand(t).Uint64()|1, 10)) // it takes any number, and 0 means unseeded
		defer func() { _ = seed.Set("0") }()
	}
	rapid.Check(t, property)
}
