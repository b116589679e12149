package e2e_test

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// TestGatewayPauseNumbers measures a guest's longest wait for a write, and in the same round how long the owner is
// away for a client without a gateway. It runs only when TIDEMARK_NUMBERS is set.
func TestGatewayPauseNumbers(t *testing.T) {
	rounds := numbersRounds(t)
	const direct = guestDirectory + "/direct"
	measure := func(name string, g *gateway, fault func(), mend func()) {
		var pauses, own, beyond []float64
		for range rounds {
			pause, took := g.longestWait(fault)
			pauses, own, beyond = append(pauses, pause), append(own, took), append(beyond, pause-took)
			mend()
		}
		t.Logf("%s: the guest's longest pause is %s s; it takes %s s itself; the difference is %s s", name, ratios(pauses), ratios(own), ratios(beyond))
	}
	s := startSite(t, "single")
	s.createImage(guestImage, "8MiB")
	s.createImage(direct, "8MiB")
	g := startGateway(t, []string{s.url()})
	restart := func(end func(*site)) func() { return func() { end(s); s.start(); s.put(direct, 0, []byte{1}) } }
	measure("restart", g, restart((*site).terminate), func() {})
	measure("kill and start", g, restart((*site).kill), func() {})
	g.terminate()
	s.terminate()

	c := newCluster(t, "east")
	c.start(c.nodes...)
	c.nodes[0].createImage(guestImage, "8MiB")
	c.nodes[0].createImage(direct, "8MiB")
	c.keepThrice(guestDirectory)
	g = startGateway(t, []string{c.url()})
	owner := c.owner(direct, c.nodes...)
	takeOver := func(name string, strike, mend func(*site)) {
		measure("take-over after "+name, g, func() {
			strike(owner)
			c.writeAt(c.owner(direct, c.but(owner)...), direct)
		}, func() {
			mend(owner)
			c.awaitWhole(guestDirectory)
			owner = c.owner(direct, c.nodes...)
		})
	}
	takeOver("kill", (*site).kill, func(s *site) { s.start() })
	takeOver("freeze", (*site).pause, (*site).resume)
	takeOver("stop", func(s *site) { s.signal(t, syscall.SIGTERM) }, func(s *site) { s.exitCode(t); s.start() })
}

// longestWait returns the longest that a guest waits for a write around a fault, and how long that took, in seconds.
func (g *gateway) longestWait(fault func()) (longest, took float64) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), 2*waitTimeout)
	defer cancel()
	conn := g.dial(guestImage)
	defer hangUp(conn)
	block := textBlock("pause")
	err := conn.WriteAt(ctx, block, 0, true) // the first one asks for the right to write
	var over atomic.Bool
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for pace := time.Tick(time.Millisecond); err == nil && !over.Load(); <-pace {
			asked := time.Now()
			err = conn.WriteAt(ctx, block, 0, false)
			longest = max(longest, time.Since(asked).Seconds())
		}
	}()
	began := time.Now()
	fault()
	took = time.Since(began).Seconds()
	over.Store(true)
	if <-ended; err != nil {
		g.t.Fatal(err)
	}
	return longest, took
}
