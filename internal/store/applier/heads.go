package applier

import (
	"context"
	"sync/atomic"
	"time"

	"tidemark/internal/base/wait"
)

// headGap is the time between two heads at least.
const headGap = 5 * time.Millisecond

// Heads calls send whenever a mark that followers care about has moved, and as long after the last
// call as that has said, until ctx ends. A head that is lost is made up for by the next. If it says zero
// although nothing has moved, it is not called again before [Config.Stir] rings.
func (t *Applier) Heads(ctx context.Context, send func(marks Marks, moved bool) (again time.Duration)) error {
	var sent Marks
	var stirred <-chan struct{}
	age := time.NewTimer(0)
	defer age.Stop()
	for {
		changed := t.Changed()
		marks := t.Marks()
		if marks.Safe.Position != sent.Safe.Position || marks.Applied.Position != sent.Applied.Position {
			age.Reset(wait.Until(send(marks, true)))
			sent, stirred = marks, nil
			if !t.cfg.Prompt.On() {
				wait.Sleep(ctx, headGap)
			}
		}
		select {
		case <-changed:
		case <-t.cfg.Prompt.changes():
			age.Reset(wait.Until(send(t.Marks(), true)))
		case <-stirred:
			stirred = nil
			age.Reset(wait.Until(0))
		case <-age.C:
			stirred = t.cfg.Stir.Watch()
			if again := send(t.Marks(), false); again > 0 {
				stirred = nil
				age.Reset(wait.Until(again))
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// Prompt is on while somebody waits for what followers do about a head. A change is a reason for a head.
type Prompt struct {
	on      atomic.Bool
	changed chan struct{}
}

// NewPrompt returns one that is off.
func NewPrompt() *Prompt { return &Prompt{changed: make(chan struct{}, 1)} }

// Set turns it on or off.
func (p *Prompt) Set(on bool) {
	if p.on.Swap(on) != on {
		signal(p.changed)
	}
}

// On is false for nil.
func (p *Prompt) On() bool { return p != nil && p.on.Load() }

func (p *Prompt) changes() <-chan struct{} {
	if p == nil {
		return nil
	}
	return p.changed
}
