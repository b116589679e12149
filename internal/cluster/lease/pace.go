package lease

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/wait"
)

// skewMax is how far the clocks of nodes may differ if they are to renew together. No promise depends on it.
const skewMax = 100 * time.Millisecond

// pacer makes all holders of a site renew at the same moment. Every server syncs each entry of the log, which is most of
// what an idle node writes, and renewals that arrive during one sync share the next entry.
//
// Clocks do not agree that closely. So they only open a window, and the first heartbeat in it starts all renewals.
type pacer struct {
	heard chan struct{}
	stop  func()
}

// newPacer returns a pacer that listens to the heartbeats of all services of the site, so that they all renew their
// leases at the same moment. The caller must call its stop function.
func newPacer(nc *nats.Conn) pacer {
	heard := make(chan struct{}) // unbuffered: a heartbeat outside the window is dropped
	sub, err := nc.Subscribe(events.HeartbeatSubjects("*"), func(*nats.Msg) { wait.Wake(heard) })
	if err != nil {
		return pacer{stop: func() {}} // each renewal then comes at the end of its window
	}
	return pacer{heard: heard, stop: func() { _ = sub.Unsubscribe() }} // fails only with the connection
}

// window returns the earliest and the latest time for the next renewal of a lease, given the time of the last renewal.
// All nodes aim at the same multiples of renewInterval on the wall clock. The window opens skewMax before such a
// multiple, to allow for differences between their clocks. Whatever the wall clock does, it closes at most
// renewInterval after the last renewal.
func window(last time.Time) (opens, closes time.Time) {
	sinceOpened := time.Duration(last.Add(skewMax).UnixNano()) % renewInterval // from the previous window's opening to last
	pause := renewInterval - sinceOpened
	return last.Add(pause), last.Add(min(pause+skewMax, renewInterval))
}

// await returns when the next renewal of a lease is due, or ctx ends. last is the time of the previous renewal. The
// renewal is due at the first heartbeat of any service within its time window, or else at the window's end. So all
// services renew together, and their renewals share one sync at the NATS servers.
func (p pacer) await(ctx context.Context, last time.Time) {
	opens, closes := window(last)
	wait.Sleep(ctx, time.Until(opens))
	select {
	case <-p.heard:
	case <-time.After(time.Until(closes)):
	case <-ctx.Done():
	}
}
