//go:build medium || long

package gateway_test

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
)

// TestGatewayPauseNumbers measures a guest's longest wait for a write, and in the same round how long the owner is
// away for a client without a gateway. It runs only when TIDEMARK_NUMBERS is set.
func TestGatewayPauseNumbers(t *testing.T) {
	rounds := harness.NumbersRounds(t)
	const direct = harness.GuestDirectory + "/direct"
	measure := func(name string, g *harness.Gateway, fault func(), mend func()) {
		var pauses, own, beyond []float64
		for range rounds {
			pause, took := longestWait(g, fault)
			pauses, own, beyond = append(pauses, pause), append(own, took), append(beyond, pause-took)
			mend()
		}
		t.Logf("%s: the guest's longest pause is %s s; it takes %s s itself; the difference is %s s", name, harness.Ratios(pauses), harness.Ratios(own), harness.Ratios(beyond))
	}
	s := harness.StartSite(t, "single")
	s.CreateImage(harness.GuestImage, "8MiB")
	s.CreateImage(direct, "8MiB")
	g := harness.StartGateway(t, []string{s.URL()})
	restart := func(end func(*harness.Site)) func() { return func() { end(s); s.Start(); s.Put(direct, 0, []byte{1}) } }
	measure("restart", g, restart((*harness.Site).Terminate), func() {})
	measure("kill and start", g, restart((*harness.Site).Kill), func() {})
	g.Terminate()
	s.Terminate()

	c := harness.NewCluster(t, "east")
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(harness.GuestImage, "8MiB")
	c.Nodes[0].CreateImage(direct, "8MiB")
	c.KeepThrice(harness.GuestDirectory)
	g = harness.StartGateway(t, []string{c.URL()})
	owner := c.Owner(direct, c.Nodes...)
	takeOver := func(name string, strike, mend func(*harness.Site)) {
		measure("take-over after "+name, g, func() {
			strike(owner)
			c.WriteAt(c.Owner(direct, c.But(owner)...), direct)
		}, func() {
			mend(owner)
			c.AwaitWhole(harness.GuestDirectory)
			owner = c.Owner(direct, c.Nodes...)
		})
	}
	takeOver("kill", (*harness.Site).Kill, func(s *harness.Site) { s.Start() })
	takeOver("freeze", (*harness.Site).Pause, (*harness.Site).Resume)
	takeOver("stop", func(s *harness.Site) { s.Signal(t, syscall.SIGTERM) }, func(s *harness.Site) { s.ExitCode(t); s.Start() })
}

// longestWait returns the longest that a guest waits for a write around a fault, and how long that took, in seconds.
func longestWait(g *harness.Gateway, fault func()) (longest, took float64) {
	g.T.Helper()
	ctx, cancel := context.WithTimeout(g.T.Context(), 2*harness.WaitTimeout)
	defer cancel()
	conn := g.Dial(harness.GuestImage)
	defer harness.HangUp(conn)
	block := harness.TextBlock("pause")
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
		g.T.Fatal(err)
	}
	return longest, took
}
