package compare_test

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/feature/scrub/compare"
)

func TestTrashWaitsForNoCopyThatLacksIt(t *testing.T) {
	t.Parallel()
	r := newRig(t, "replica", "primary")
	replica, primary := r.copies[0], r.copies[1]
	r.must(replica.Trash().SetRetention(day))
	r.log(events.ImageRemoved{Image: 1})
	r.level()
	unprove(replica)
	expect(t, replica.compare(primary), compare.Result{Compared: blocks, Proven: blocks})
}
