package follow

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
)

const (
	// confirmRetryDelay is the pause before an unanswered confirmation is repeated.
	confirmRetryDelay = 100 * time.Millisecond
	// confirmsMax limits the confirmations in flight. Waiting for the previous reply would cost a second round trip.
	confirmsMax = 16
)

// wakeSignal wakes one goroutine. Its zero value is ready to use.
type wakeSignal struct {
	once sync.Once
	c    chan struct{}
}

func (n *wakeSignal) channel() chan struct{} {
	n.once.Do(func() { n.c = make(chan struct{}, 1) })
	return n.c
}

func (n *wakeSignal) notify() { wait.Wake(n.channel()) }

// confirming reports whether the source blocks flushes until a copy like this one confirms them.
func (s *Session) confirming() bool {
	head := s.Head()
	if head == nil || !head.Confirm {
		return false
	}
	return !s.Copy.Borrowed() && s.Source.SiteID != s.Dir.Service.Node.Site.UUID
}

// syncForSource starts a sync of the journal if flushes wait for it and all safe messages are stored.
func (s *Session) syncForSource() {
	if !s.confirming() {
		return
	}
	next, more := s.Copy.Inbox.Oldest()
	allSafeStored := !more || next.Decoded.Ends().Position > s.Head().Safe.Position
	if allSafeStored {
		s.Copy.Applier.WhenSafe(func(error) {}) // a failure ends the copy
	}
}

// runConfirmations sends the result of [Session.Confirmation] to the source whenever it changes, and again after a
// failed request, for as long as the source's heads request confirmations. It returns when ctx ends.
func (s *Session) runConfirmations(ctx context.Context) error {
	var sending errgroup.Group
	sending.SetLimit(confirmsMax)
	defer func() { _ = sending.Wait() }() // none returns an error
	var sent api.Confirmation
	var resend wakeSignal
	complete := false
	for {
		var moved <-chan struct{}
		if s.confirming() {
			moved = s.Copy.Applier.Changed()
			complete = complete || s.Copy.Store.Complete() // called only until true: it blocks while a message is applied
			if confirmation := s.Confirmation(complete); confirmation != sent {
				sent = confirmation
				sending.Go(func() error {
					err := s.Source.confirm(ctx, confirmation)
					if err != nil && wait.Sleep(ctx, confirmRetryDelay) {
						resend.notify()
					}
					return nil
				})
			}
		}
		select {
		case <-moved:
		case <-s.confirmRequested.channel():
		case <-resend.channel():
			sent = api.Confirmation{}
		case <-ctx.Done():
			return nil
		}
	}
}

// Confirmation returns the mark up to which this copy could be promoted, or the reason why it cannot confirm any.
// complete is the result of Store.Complete. Delayed messages count, because a promotion applies them, unless they
// include a restore that the copy cannot apply.
func (s *Session) Confirmation(complete bool) api.Confirmation {
	confirmation := api.Confirmation{Follower: s.Source.Follower, Site: s.Source.FollowerSite}
	safe, sure := s.Copy.Applier.SafeReachable()
	switch {
	case s.Dir.Service.Durability == bus.Relaxed:
		confirmation.Unfit = api.UnfitRelaxed
	case !complete:
		confirmation.Unfit = api.UnfitIncomplete
	case s.Copy.Store.CheckIntact() != nil:
		confirmation.Unfit = api.UnfitQuarantined
	case !sure:
		confirmation.Unfit = api.UnfitRestoring
	default:
		confirmation.Safe = safe
	}
	return confirmation
}

// confirm sends a confirmation. It bypasses the link's request queue, because a client's flush waits for it.
func (s *Source) confirm(ctx context.Context, confirmation api.Confirmation) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout(s.Timeouts.Confirm))
	defer cancel()
	target := api.AsFollower(api.ToHost(s.Link.Talk.Conn(), s.Directory), events.RevisionNewest)
	return api.SyncConfirm.Do(ctx, target, confirmation)
}
