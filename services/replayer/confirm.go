package replayer

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

const (
	// confirmRest is the pause before an unanswered confirmation is repeated.
	confirmRest = 100 * time.Millisecond
	// confirmsMax may be under way: one that waited for the answer to the last would cost a second round trip.
	confirmsMax = 16
)

// nudge wakes one goroutine. Its zero value is ready.
type nudge struct {
	once sync.Once
	c    chan struct{}
}

func (n *nudge) received() chan struct{} {
	n.once.Do(func() { n.c = make(chan struct{}, 1) })
	return n.c
}

func (n *nudge) send() { signal(n.received()) }

// confirming reports whether the source holds flushes until it hears from a copy like this one.
func (f *following) confirming() bool {
	head := f.Head()
	return head != nil && head.Confirm && !f.own.Borrowed() && f.src.siteID != f.dir.Service.Node.Site.UUID
}

// syncForSource has the journal synced at once if flushes wait for it, and it holds all that may be kept.
func (f *following) syncForSource() {
	if !f.confirming() {
		return
	}
	if next, more := f.own.inbox.oldest(); !more || next.Decoded.Ends().Position > f.Head().Safe.Position {
		f.own.Tail.WhenSafe(func(error) {}) // a failure ends the copy
	}
}

// confirm tells the source how far the journal here is safe, whenever that moves and is asked for, until ctx ends.
func (f *following) confirm(ctx context.Context) error {
	var sending errgroup.Group
	sending.SetLimit(confirmsMax)
	defer func() { _ = sending.Wait() }() // none returns an error
	var said api.Confirmation
	var lost nudge
	for complete := false; ; {
		var moved <-chan struct{}
		if f.confirming() {
			moved = f.own.Tail.Changed()
			complete = complete || f.own.Replica.Complete() // asked no more than needed: it waits for what is being applied
			if word := f.confirmation(complete); word != said {
				said = word
				sending.Go(func() error {
					if f.src.confirm(ctx, word) != nil && wait.Sleep(ctx, confirmRest) {
						lost.send()
					}
					return nil
				})
			}
		}
		select {
		case <-moved:
		case <-f.asked.received():
		case <-lost.received():
			said = api.Confirmation{}
		case <-ctx.Done():
			return nil
		}
	}
}

// confirmation returns what this copy can promise. A promotion applies all that a delay holds back, unless that is a
// restore which the copy cannot follow.
func (f *following) confirmation(complete bool) api.Confirmation {
	word := api.Confirmation{Client: f.src.client, Site: f.src.clientSite}
	switch safe, sure := (applier.Monitor{Applier: f.own.Tail}).Sure(); {
	case f.dir.Service.Durability == bus.Relaxed:
		word.Unfit = api.UnfitRelaxed
	case !complete:
		word.Unfit = api.UnfitIncomplete
	case f.own.Replica.Whole() != nil:
		word.Unfit = api.UnfitAside
	case !sure:
		word.Unfit = api.UnfitRestoring
	default:
		word.Safe = safe
	}
	return word
}

// confirm sends a confirmation. It does not stand in line with the link's questions: a client waits for it.
func (s *source) confirm(ctx context.Context, word api.Confirmation) error {
	ctx, cancel := context.WithTimeout(ctx, s.patience(s.timeouts.Confirm))
	defer cancel()
	_, err := rpc.CallReading[api.Nothing](ctx, s.link.Talk.Conn(), api.HostSubject(s.directory, api.SyncConfirm), events.RevisionNewest, word)
	return err
}
