package follow

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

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

// confirming reports whether this copy must send confirmations, because the source mirrors synchronously: a guest's
// flush there waits until a replica confirms that it has the writes. A staging copy and a copy at the source's own site
// never confirm.
func (s *Session) confirming() bool {
	head := s.Head()
	if head == nil || !head.Confirm {
		return false
	}
	return !s.Copy.Borrowed() && s.Source.SiteID != s.Dir.Service.Node.Site.UUID
}

// syncForSource speeds up synchronous mirroring, in which guests' flushes at the source wait until this copy has made
// their writes durable. It starts a sync of the local journal, unless the inbox still has a message that the source has
// reported durable. Such a message is about to be stored too.
func (s *Session) syncForSource() {
	if !s.confirming() {
		return
	}
	next, more := s.Copy.Inbox.Oldest()
	allSafeStored := !more || next.Decoded.Ends().Position > s.Head().Safe.Position
	if allSafeStored {
		// WhenSafe is called only to request the sync. If the sync fails, the applier fails and the copy is closed.
		s.Copy.Applier.WhenSafe(func(error) {})
	}
}

// runConfirmations serves synchronous mirroring until ctx ends. While the source asks for confirmations, it tells the
// source how far this copy is durable, so that guests' flushes there can complete. It sends a confirmation whenever the
// content changes, and again after a failed request.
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

// Confirmation returns what this copy tells a source that mirrors synchronously: the mark up to which the copy could be
// promoted, or else the reason why it can promise nothing. complete says whether the copy's first sync has ended.
//
// Stored messages that a configured delay holds back count as confirmed, because a promotion applies them. But nothing
// is confirmed while the restore of an image is stored and not yet applied, because the copy may lack the restore
// point.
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
	case !sure: // the stored messages include a restore that the copy may be unable to apply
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
	return api.SyncConfirm.Do(ctx, api.TargetFunc(s.sendAsFollower), confirmation)
}
