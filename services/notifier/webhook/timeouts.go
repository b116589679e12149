package webhook

import "time"

// Timeouts are the time limits of deliveries. Only tests set other values than [DefaultTimeouts].
type Timeouts struct {
	// Attempt bounds one attempt, from the resolution of the name to the end of the response.
	Attempt time.Duration
	// Connect bounds the connection, and again the TLS handshake.
	Connect time.Duration
	// Redelivery is how long a notifier that died keeps an event from being tried again.
	Redelivery time.Duration `expires:"normally"`
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{Attempt: 15 * time.Second, Connect: 10 * time.Second, Redelivery: 5 * time.Second}
}
