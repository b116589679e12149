package verify

import (
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

// A source that describes more blocks than an object has is no reason to repair anything, nor
// to fail altogether.
func TestRepairOfBlocksThatAreNone(t *testing.T) {
	m := digestPair{aligned: true, local: store.ObjectDigest{Blocks: make([]store.Digest, 1)}}
	m.source.Blocks = make([]store.Digest, 200)
	if err := (&comparison{}).overwrite(t.Context(), 0, m); fault.CodeOf(err) != fault.Corrupt {
		t.Errorf("repaired by a source that cannot be: %v", err)
	}
}
