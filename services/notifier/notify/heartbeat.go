package notify

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/notify/receiver"
)

const (
	heartbeatInterval = time.Minute
	// heartbeatLead is how early an assessment may precede the call that it allows. It exceeds their usual interval, so
	// that calls are on time.
	heartbeatLead = 10 * time.Second
	// heartbeatDelay precedes the first call. A site that has just started does not know yet that a replica is silent.
	heartbeatDelay = 25 * time.Second
)

// heartbeat calls a URL while the site is well. Only an assessment leads to a call, so a monitor that hangs is silent too.
type heartbeat struct {
	receiver.Receiver
	log *slog.Logger
	// local returns the warnings about this process's receivers, which an assessment lacks if NATS refuses the request.
	local   func() []overview.Warning
	next    time.Time
	failure atomic.Value // the error of the last call, as a string
}

// heldBack returns the name of the problem because of which the heartbeat URL must not be called, or "" if there is
// none. A call tells an outside monitor that the site is well. So it is withheld if a warning is critical, or if
// messages to people cannot be delivered.
func heldBack(warnings []overview.Warning) string {
	for _, w := range warnings {
		if w.Rank.Critical() || w.Condition == condition.NotifyFailing {
			return nameOf(keyOf(w), w.What)
		}
	}
	return ""
}

func (h *heartbeat) describe(bool) api.Receiver {
	failure, _ := h.failure.Load().(string)
	return api.Receiver{ID: h.ID, Name: h.Name, Heartbeat: true, Error: failure}
}

// step calls the heartbeat URL, which tells an outside monitor that the site is well, unless the assessment a shows a
// problem that forbids that. It does nothing unless the next call is due within [heartbeatLead], and then waits for the
// exact time.
func (h *heartbeat) step(ctx context.Context, a overview.Assessment) {
	left := time.Until(h.next)
	if left > heartbeatLead || heldBack(a.Warnings) != "" {
		return
	}
	if wait.Sleep(ctx, left) {
		h.next = time.Now().Add(heartbeatInterval)
		h.call(ctx, a, receiver.Message{})
	}
}

func (h *heartbeat) test(ctx context.Context, a overview.Assessment) api.ReceiverTest {
	return h.call(ctx, a, receiver.Message{Test: true})
}

// call calls the heartbeat URL once, unless a problem of the site or of this process's receivers forbids reporting that
// all is well. It remembers the call's error, and logs the first failure of a series.
func (h *heartbeat) call(ctx context.Context, a overview.Assessment, m receiver.Message) api.ReceiverTest {
	if why := heldBack(slices.Concat(a.Warnings, h.local())); why != "" {
		return api.ReceiverTest{HeldBack: why}
	}
	result := resultOf(h.Send(ctx, m))
	earlierError, _ := h.failure.Swap(result.Error).(string)
	if earlierError == "" && !result.Sent && ctx.Err() == nil {
		h.log.Warn("the heartbeat fails; trying again until it works", "error", result.Error)
	}
	return result
}
