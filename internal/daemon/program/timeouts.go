// Package program has the timeouts of the tidemark program outside its services: those of a server process, a gateway
// and a command. They are not in package main so that end-to-end tests can set them.
package program

import "time"

// Timeouts are the time limits of the program. Only tests set other values than [DefaultTimeouts].
//
// The struct tag marks the timeouts that expire in normal operation: they end the wait for a process that is not
// running.
type Timeouts struct {
	// NBDStop is how long an NBD server may take to stop: longer than twice NBDDrain.
	NBDStop time.Duration
	// ServiceStop is how long a service, or the embedded NATS server, may take to stop.
	ServiceStop time.Duration
	// OtherStop is how long any other part of a process may take to stop.
	OtherStop time.Duration
	// Monitor bounds a request to the monitoring port of an outside NATS server.
	Monitor time.Duration
	// Completion is how long a shell waits for names from the site.
	Completion time.Duration

	// NATSCheck is the pause between two checks of NATS servers, and of streams. With Monitor it must stay below 15 s.
	NATSCheck time.Duration `expires:"normally"`
	// DashboardLookup bounds the request for the dashboard's address.
	DashboardLookup time.Duration `expires:"normally"`
	// NBDHandshake bounds the handshake of an NBD client. The wait for the client's export may take four fifths of it.
	NBDHandshake time.Duration `expires:"normally"`
	// NBDDrain is how long a stopping NBD server waits for requests in flight, and again for a device to close.
	NBDDrain time.Duration `expires:"normally"`
	// Embedder is how long the process that embeds the site's NATS server may take to answer: the processes of a site
	// are often started together.
	Embedder time.Duration `expires:"normally"`
	// Directories is how long a process waits for its directories before it reports that it is ready: one that cannot
	// be opened must not hide the others.
	Directories time.Duration `expires:"normally"`
	// GatewayOpen is how long a gateway waits for an owner when it opens an image. No guest has the image yet, and a guest
	// that reconnects keeps trying.
	GatewayOpen time.Duration `expires:"normally"`
	// Settle is how long a command waits for a node that is taking a directory over.
	Settle time.Duration `expires:"normally"`
	// Details bounds a request for optional details, without which a command can still print its result.
	Details time.Duration `expires:"normally"`
	// Loss bounds the request for the data that a forced promotion would lose. It must not delay the promotion.
	Loss time.Duration `expires:"normally"`
	// OldCopies bounds the requests that check whether the old copies of a directory are needed.
	OldCopies time.Duration `expires:"normally"`
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{
		NBDStop:         15 * time.Second,
		ServiceStop:     30 * time.Second,
		OtherStop:       5 * time.Second,
		Monitor:         5 * time.Second,
		Completion:      2 * time.Second,
		NATSCheck:       5 * time.Second,
		DashboardLookup: time.Second,
		NBDHandshake:    10 * time.Second,
		NBDDrain:        5 * time.Second,
		Embedder:        5 * time.Second,
		Directories:     20 * time.Second,
		GatewayOpen:     30 * time.Second,
		Settle:          5 * time.Second,
		Details:         2 * time.Second,
		Loss:            500 * time.Millisecond,
		OldCopies:       5 * time.Second,
	}
}
