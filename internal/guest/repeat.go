package guest

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/record"
	"tidemark/internal/status/condition"
)

const (
	// attemptTimeout bounds one wait of the watcher for a gateway. The next round begins another.
	attemptTimeout = time.Minute
	// A guest that can start lets an earlier one become ready for orderGrace, because a site opens its directories in any
	// order. It lets an earlier one's start take slowStart.
	orderGrace = 5 * time.Second
	slowStart  = 30 * time.Second
)

// startable is what a [repeater] needs of a domain.
type startable interface {
	Start(ctx context.Context) error
	State(ctx context.Context) (hypervisor.State, error)
}

// queuedStart is a remembered start, with what the watcher has found out since.
type queuedStart struct {
	rememberedStart
	cancel       context.CancelFunc // of the attempt; nil between two
	ready, begun time.Time          // when that attempt found the guest free to start, and asked libvirt
}

// holdsUp reports whether a start that is later in the queue must still wait for s. The later guest has been free to
// start since laterReady. It waits for up to [orderGrace] for s to become free too, then for as long as s awaits its
// own turn, and for up to [slowStart] once libvirt was asked to start s. It never waits for a start that has failed.
func (s *queuedStart) holdsUp(laterReady, now time.Time) bool {
	switch {
	case s.Failed:
		return false
	case !s.begun.IsZero():
		return now.Sub(s.begun) < slowStart
	}
	return !s.ready.IsZero() || now.Sub(laterReady) < orderGrace
}

// repeater is the watcher's duty to repeat remembered starts. It waits in place of the hook, and calls libvirt only
// when the hook would agree. The hook still decides.
type repeater struct {
	hook hook // without a domain
	log  *slog.Logger

	mu    sync.Mutex // also guards the fields of each start
	queue []*queuedStart
}

// round is the watcher's periodic step for the starts that the hook has refused and stored. It returns a trouble for
// each such start. It also begins an attempt to repeat the start in the background, unless an attempt is running or the
// start has failed for good.
func (r *repeater) round(ctx context.Context, _ Host, domains []watched) (troubles []Trouble) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refresh()
	for _, s := range r.queue {
		i := slices.IndexFunc(domains, func(d watched) bool { return d.UUID == s.UUID && d.Name == s.Domain && d.protected() })
		if i < 0 {
			// The domain may have been defined after the round has listed the domains. So it counts as gone only if libvirt
			// has no file with its definition either.
			if !r.hook.files.exists(definitionFolder + "/" + s.Domain + ".xml") {
				r.forget(s.Domain, "its domain is gone")
			}
			continue
		}

		d := domains[i]
		kind := condition.GuestAwaitsSite
		if s.Failed {
			kind = condition.GuestNotStarted
		} else if s.ForPeers {
			kind = condition.GuestAwaitsPeers
		}
		troubles = append(troubles, d.trouble(kind, prose.Read(s.Reason)))

		if s.cancel == nil && !s.Failed {
			attempt, cancel := context.WithCancel(ctx)
			s.cancel = cancel
			go func() {
				defer cancel()
				r.attempt(attempt, s, d.domain, d.handle)
			}()
		}
	}
	return troubles
}

// refresh rebuilds the queue from the files in which the hook has stored refused starts. It cancels a start if the host
// no longer has any of the permits that it had at the refusal. The caller holds mu.
func (r *repeater) refresh() {
	hostHas := func(permit string) bool { return r.hook.files.exists(permitFolder + "/" + permit) }
	var next []*queuedStart
	for _, stored := range r.hook.files.rememberedStarts() {
		i := slices.IndexFunc(r.queue, func(s *queuedStart) bool {
			return s.Domain == stored.Domain && s.Failed == stored.Failed && slices.Equal(s.Permits, stored.Permits)
		})
		switch {
		case !slices.ContainsFunc(stored.Permits, hostHas):
			r.forget(stored.Domain, "this host has given up its permit")
		case i < 0:
			next = append(next, &queuedStart{rememberedStart: stored})
		default:
			next = append(next, r.queue[i])
		}
	}

	// An attempt whose start has left the queue is cancelled, unless it has asked libvirt already.
	for _, s := range r.queue {
		switch {
		case s.cancel == nil || slices.Contains(next, s):
		case s.begun.IsZero():
			s.cancel()
		default:
			// The hook has removed the start's file, but libvirt is still starting the guest. The start goes to the head of
			// the queue, so that the other starts still wait for it.
			next = slices.Insert(next, 0, s)
		}
	}
	r.queue = next
}

func (r *repeater) forget(domain, why string) {
	if err := r.hook.files.forgetStart(domain); err != nil {
		r.log.Warn("a remembered start cannot be cancelled", "domain", domain, "error", err)
		return
	}
	r.log.Info("a remembered start is cancelled", "domain", domain, "why", why)
}

// attempt repeats a start that the hook has refused. It waits for up to [attemptTimeout] until the hook's checks would
// pass, and then starts the guest. After a failure that waiting may cure, the start stays queued for another attempt.
// If the host has lost the permit, the start is cancelled. Any other failure is stored as final.
func (r *repeater) attempt(ctx context.Context, s *queuedStart, d domain, handle startable) {
	h := r.hook
	h.domain = d
	h.timeout = attemptTimeout
	h.permits = &permits{files: h.files, uuid: d.UUID, names: slices.Clone(s.Permits)}
	h.onPeerWait = func(reason string) {
		r.mu.Lock()
		defer r.mu.Unlock()
		s.Reason = reason
		s.ForPeers = true
	}
	// The record stays open meanwhile, so the hook does not wait for the gateway to find the primary again.
	err := h.admitStart(ctx, func(context.Context, record.Record) error { return r.start(ctx, s, handle) })

	r.mu.Lock()
	defer r.mu.Unlock()
	r.refresh()
	s.cancel = nil
	s.ready = time.Time{}
	s.begun = time.Time{}
	switch {
	case err == nil, ctx.Err() != nil, !slices.Contains(r.queue, s): // the guest has started, or the start was cancelled
	case passing(err):
		s.Reason = err.Error()
		s.ForPeers = h.peerWait != ""
	case fault.CodeOf(err) == fault.Fenced:
		r.forget(d.Name, err.Error())
	default:
		s.Reason = startFailure(err)
		s.ForPeers = false
		s.Failed = true
		rememberErr := h.files.remember(s.rememberedStart)
		r.log.Error("a remembered start has failed", "domain", d.Name, "error", errors.Join(err, rememberErr))
	}
	r.refresh()
}

// start waits until the earlier starts in the queue have had their turn, and then asks libvirt to start the guest.
// libvirt restores any memory that it has saved. The error is [fault.NotReady] if another attempt may succeed.
func (r *repeater) start(ctx context.Context, s *queuedStart, handle startable) error {
	for !r.takeTurn(s, time.Now()) {
		if !wait.Sleep(ctx, statePollInterval) {
			return ctx.Err()
		}
	}
	if !r.hook.files.exists(startFile(s.Domain)) { // the start was cancelled or made meanwhile
		return nil
	}
	r.log.Info("a remembered start is repeated", "domain", s.Domain)
	failure := handle.Start(ctx)
	if failure == nil {
		return r.hook.files.forgetStart(s.Domain)
	}
	switch state, err := handle.State(ctx); {
	case err != nil, state.Active(), isNotYet(failure):
		return fault.New(fault.NotReady, "libvirt could not start it yet")
	default:
		return failure
	}
}

// takeTurn notes that a queued guest is free to start, and reports whether it may start now, because it need not wait
// for any earlier start in the queue. If so, it also marks the start as begun.
func (r *repeater) takeTurn(s *queuedStart, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.ready.IsZero() {
		s.ready = now
	}
	place := slices.Index(r.queue, s)
	holdsUp := func(earlier *queuedStart) bool { return earlier.holdsUp(s.ready, now) }
	if place < 0 || slices.ContainsFunc(r.queue[:place], holdsUp) {
		return false
	}
	s.begun = now
	return true
}
