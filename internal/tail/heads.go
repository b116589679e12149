package tail

import (
	"context"
	"time"

	"tidemark/internal/beat"
)

// headGap is the time between two heads at least.
const headGap = 5 * time.Millisecond

// Heads calls send whenever a mark that followers care about has moved, and as long after the last
// call as that has said, until ctx ends. A head that is lost is made up for by the next.
func (t *Tail) Heads(ctx context.Context, send func(marks Marks, moved bool) (again time.Duration)) error {
	var sent Marks
	age := time.NewTimer(0)
	defer age.Stop()
	for {
		changed := t.Changed()
		marks := t.Marks()
		if marks.Safe.Position != sent.Safe.Position || marks.Applied.Position != sent.Applied.Position {
			age.Reset(beat.Until(send(marks, true)))
			sent = marks
			beat.Sleep(ctx, headGap)
		}
		select {
		case <-changed:
		case <-age.C:
			age.Reset(beat.Until(send(t.Marks(), false)))
		case <-ctx.Done():
			return nil
		}
	}
}
