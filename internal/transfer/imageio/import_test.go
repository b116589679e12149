package imageio

import (
	"testing"

	"tidemark/internal/base/fault"
)

func TestImageMayRemainIfItsCreationIsUnanswered(t *testing.T) {
	for _, c := range []struct {
		stage     stage
		cause     fault.Code
		mayRemain bool
	}{
		{starting, fault.Timeout, false},
		{creating, fault.Timeout, true},
		{creating, fault.Exists, false},
		{kept, fault.Busy, false},
	} {
		i := &importer{stage: c.stage}
		if left := i.undo(t.Context(), fault.New(c.cause, "it has failed")); (left != nil) != c.mayRemain {
			t.Errorf("%+v: %v", c, left)
		}
	}
}
