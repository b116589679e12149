package verify

import (
	"testing"

	"tidemark/internal/store"
)

func TestDamagedSideAndRemedy(t *testing.T) {
	const hole, good, unproven, bad = store.BlockHole, store.BlockGood, store.BlockUnproven, store.BlockBad
	for s, want := range map[states]struct {
		replica, source bool
		remedy          remedy
	}{
		{good, good}: {false, false, overwrite}, {good, unproven}: {false, true, leave},
		{good, bad}: {false, true, offer}, {good, hole}: {false, false, overwrite},
		{unproven, good}: {true, false, overwrite}, {unproven, unproven}: {false, false, overwrite},
		{unproven, bad}: {false, true, offer}, {unproven, hole}: {false, false, overwrite},
		{bad, good}: {true, false, overwrite}, {bad, unproven}: {true, false, recognise},
		{bad, bad}: {true, true, offer}, {bad, hole}: {true, false, overwrite},
		{hole, good}: {false, false, overwrite}, {hole, unproven}: {false, false, overwrite},
		{hole, bad}: {false, true, offer},
	} {
		if replica, source := s.damaged(); replica != want.replica || source != want.source || s.remedy() != want.remedy {
			t.Errorf("%+v: replica %v, source %v, remedy %d", s, replica, source, s.remedy())
		}
	}
}
