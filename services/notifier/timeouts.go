package notifier

import (
	"time"

	"tidemark/services/notifier/webhook"
)

// Timeouts are the time limits of the service. Only tests set other values than [DefaultTimeouts].
//
// The tag marks those that expire in normal operation: they pace work, or end the wait for a reply that was lost.
type Timeouts struct {
	// Silence is how long an instance may send no heartbeat before it is presumed dead: ten heartbeats.
	Silence time.Duration

	// Delivery is how long one delivery waits: a node that works longer answers a later one.
	Delivery time.Duration `expires:"normally"`
	// LogRequest bounds a request to a replicated log, whose leader may have died with it.
	LogRequest time.Duration `expires:"normally"`

	Webhook webhook.Timeouts
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{
		Silence:    10 * time.Second,
		Delivery:   10 * time.Second,
		LogRequest: time.Second,
		Webhook:    webhook.DefaultTimeouts(),
	}
}
