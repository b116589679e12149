package replayer

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tidemark/events"
	"tidemark/internal/beat"
	"tidemark/internal/bus"
)

// headKept is how often the source's head is kept, if it has moved.
const headKept = 5 * time.Second

// keepHead keeps what is heard of the source for whoever asks after a restart what it had.
func (f *follower) keepHead(ctx context.Context) error {
	var kept events.Position
	for {
		ended := !beat.Sleep(ctx, beat.Until(headKept))
		fact := f.lastHeard()
		if fact.Head.Position != kept || ended && fact.Head.Position != 0 { // an idle primary is heard too
			kept = fact.Head.Position
			if err := f.publishHead(ctx, fact); err != nil {
				f.dir.Log.Warn("what was heard of the source is not kept", "error", err)
			}
		}
		if ended {
			return nil
		}
	}
}

func (f *follower) lastHeard() events.HeadHeard {
	f.mu.Lock()
	defer f.mu.Unlock()
	fact := events.HeadHeard{Directory: f.dir.ID, Client: f.service.clients.Self(), Source: f.headOf, At: events.InstantOf(f.lastSaid())}
	if f.head != nil {
		fact.Head = f.head.Logged
		if f.head.Origin != nil {
			fact.Primary = cmp.Or(f.head.Origin.Site, f.named)
		}
	}
	return fact
}

// publishHead keeps a head, also when the following has just ended.
func (f *follower) publishHead(ctx context.Context, fact events.HeadHeard) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askTime)
	defer cancel()
	return f.dir.Tenure.Publish(ctx, &fact)
}

// recallHead brings back what an earlier process has heard of the source.
func (f *follower) recallHead(ctx context.Context) {
	subject := events.HeardSubject(f.dir.ID, f.service.clients.Self())
	m, err := f.service.deps.Bus.Last(ctx, events.StreamPositions, subject)
	if err != nil {
		if !errors.Is(err, bus.ErrNotFound) {
			f.dir.Log.Warn("what was heard of the source is not known", "error", err)
		}
		return
	}
	fact, err := events.Unmarshal(m.Data)
	heard, ok := fact.(*events.HeadHeard)
	if err != nil || !ok {
		f.dir.Log.Warn("what was heard of the source cannot be read", "error", err)
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.head == nil {
		f.head, f.headAt = &events.HeadAdvanced{Directory: f.dir.ID, Logged: heard.Head}, heard.At.Time()
		if heard.Primary != "" {
			f.head.Origin = &events.Origin{Site: heard.Primary}
		}
		f.headOf, f.named = heard.Source, heard.Primary
	}
}

// received returns how far this copy would reach if it were promoted now.
func (o *ownCopy) received() events.Mark {
	logged, last := o.Tail.Marks().Logged, o.inbox.last()
	if last.Position > logged.Position {
		return last
	}
	return logged
}
