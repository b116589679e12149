package applier

import (
	"context"
	"sync/atomic"
	"time"

	"tidemark/internal/base/wait"
)

// headInterval is the minimum time between two heads.
const headGap = 5 * time.Millisecond

// PublishHeads calls send whenever the safe or the applied mark moves, until ctx ends. It also calls send again after
// the delay that the last call returned, so the next head makes up for a lost one. If send returns zero although
// nothing has moved, it is not repeated until [Config.Signal] is notified.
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

// Urgency is on while a caller waits for followers to act on a head, so that no head may be delayed. Switching it also
// triggers a head.
type Prompt struct {
	on      atomic.Bool
	changed chan struct{}
}

// NewUrgency returns an Urgency that is off.
func NewPrompt() *Prompt { return &Prompt{changed: make(chan struct{}, 1)} }

// Set turns it on or off.
func (p *Prompt) Set(on bool) {
	if p.on.Swap(on) != on {
		signal(p.changed)
	}
}

// On reports whether it is on. It is false for nil.
func (p *Prompt) On() bool { return p != nil && p.on.Load() }

func (p *Prompt) changes() <-chan struct{} {
	if p == nil {
		return nil
	}
	return p.changed
}
