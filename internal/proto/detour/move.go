package detour

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/wait"
)

const (
	// probeTimeout bounds a probe. A server without a majority may not answer at all.
	probeTimeout = 2 * time.Second
	// headStart is how long [Settle] probes the connection's own server alone.
	headStart = 300 * time.Millisecond
	// settleTimeout bounds [Settle]. It allows for an election, which the majority needs if the cut is recent.
	settleTimeout = 5 * time.Second
	// keepInterval is how often [Keep] probes.
	keepInterval = 2 * time.Second
	pollInterval = 20 * time.Millisecond
)

// Settle moves a NATS connection to another server of its cluster if its own server fails the probe for a working
// majority, and the other server passes. Call it before sending requests. If no server passes, the connection stays
// where it is, and the errors of those requests will say what is wrong.
func Settle(ctx context.Context, nc *nats.Conn) {
	c := clusterOf(nc)
	if !Possible(nc) || c.probe == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()

	// Probe the connection's own server. If that passes, cancelling ends the loop below.
	failed := make(chan struct{})
	earlier := nc.LastError() // the client keeps an error until the next one
	go func() {
		if c.probe(ctx, nc) == nil {
			cancel()
		} else {
			close(failed)
		}
	}()

	// The probe may hang. So if it has not ended after headStart, keep looking for another server while it runs, and look
	// one last time when it has failed.
	for delay, last := headStart, false; !last; delay = pollInterval {
		select {
		case <-failed:
			last = true
		case <-time.After(delay):
		case <-ctx.Done():
			return
		}
		err := nc.LastError()
		// If this user may not send the probe, the probe gets no answer, and that says nothing about the server.
		denied := errors.Is(err, nats.ErrPermissionViolation) && !errors.Is(err, earlier)
		if denied || c.leave(ctx, nc, headStart) {
			return
		}
	}
}

// Keep probes the connection's server regularly, until the connection is closed or ctx ends. Whenever that server does
// not belong to a working majority and another server does, Keep moves the connection there.
func Keep(ctx context.Context, nc *nats.Conn) {
	c := clusterOf(nc)
	if c == nil {
		return
	}
	for wait.Sleep(ctx, wait.Until(keepInterval)) && !nc.IsClosed() {
		if Possible(nc) && !c.passes(ctx, nc, probeTimeout) {
			c.leave(ctx, nc, probeTimeout)
		}
	}
}

// leave moves nc to another server that passes the probe for a working majority. found reports whether there is such a
// server, even if nc stays. Before the move, nc's own server gets one more probe, with the timeout lastChance, and nc
// stays if it passes. The reason is that the probes fail at all servers during an election, which may have ended just
// now.
func (c *cluster) leave(ctx context.Context, nc *nats.Conn, lastChance time.Duration) (found bool) {
	for d := range Usable(ctx, nc) {
		if d.byName { // the server's certificate lacks this address, so the main connection cannot move there
			continue
		}
		c.moving.Lock()
		if !c.passes(ctx, nc, lastChance) && ctx.Err() == nil {
			c.move(nc, d.ConnectedUrl())
		}
		c.moving.Unlock()
		return true
	}
	return false
}

// move reconnects to the server at a URL, and waits for that.
func (c *cluster) move(nc *nats.Conn, to string) {
	from := nc.ConnectedUrl()
	if to == "" || from == "" { // the detour has closed, or the connection already looks for another server
		return
	}
	// The client goes on to the first server of its pool that is not the current one.
	rest := slices.DeleteFunc(slices.Clone(c.listed), func(u string) bool { return u == to || u == from })
	pool := slices.Concat([]string{to}, rest, []string{from})
	if nc.SetServerPool(pool) != nil || nc.ForceReconnect() != nil {
		return // the connection is closed
	}
	for began := time.Now(); nc.IsReconnecting() && time.Since(began) < probeTimeout; {
		time.Sleep(pollInterval)
	}
}
