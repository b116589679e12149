//go:build medium || long

package crash_test

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// killAt runs a command, kills a part of the site at a step of what comes of it, and starts
// the part again.
func killAt(q *harness.Quartet, nc *nats.Conn, s harness.Step, part string, command ...string) {
	q.T.Helper()
	sub, err := nc.SubscribeSync(s.Subject)
	if err != nil {
		q.T.Fatal(err)
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection
	if err := nc.Flush(); err != nil {
		q.T.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = harness.Try[any](q.Site, command...) // it may be told of the death
	}()
	if _, err := sub.NextMsg(harness.WaitTimeout); err != nil {
		q.T.Fatalf("%s: %v", s.Name, err)
	}
	q.Parts[part].Kill()
	q.Launch(part)
	q.Parts[part].AwaitReady(q.T)
	<-ended
}

// TestKilledAtEachStepOfAnAcquire runs each service of a site in a process of its own, and
// kills one of them at each step of an acquire, of a replica and of a primary: the directory
// is acquired all the same, by one at a time.
func TestKilledAtEachStepOfAnAcquire(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west := harness.StartSite(t, "east"), harness.NewQuartet(t, "west")
	west.Socket = west.Dir + "/ro" // it follows
	harness.Peers(t, "vms", east, west.Site)
	west.Must("pool", "create", "own")
	nc := west.JetStream().Conn()
	n := 0
	for _, part := range []string{"policy", "notifier", "replayer"} {
		for _, s := range harness.StepsOf("replayer", "directory_tracked") {
			n++
			if !tier.AllRounds() && n%3 != 1 { // still each part and each step once or twice
				continue
			}
			dir := fmt.Sprintf("vms/d%d", n)
			east.CreateImage(dir+"/a", "4MiB")
			killAt(west, nc, s, part, "mirror", "add", dir)
			harness.Await(t, harness.WaitTimeout, fmt.Sprintf("%s is followed, %s killed when it was %s", dir, part, s.Name), func() error {
				m, err := west.MirrorNow(dir)
				if err != nil {
					_ = west.Run("mirror", "add", dir) // if it died before the fact was durable
					return err
				}
				return harness.Unless(m.State == "replaying", "it is %s: %s", m.State, m.Error)
			})
		}
	}
	for _, s := range harness.StepsOf("journal", "directory_created") {
		n++
		image := fmt.Sprintf("own/d%d/a", n)
		killAt(west, nc, s, "journal", "image", "create", image, "--size", "4MiB")
		harness.Await(t, harness.WaitTimeout, fmt.Sprintf("%s is there, journal killed when it was %s", image, s.Name), func() error {
			if r := west.Run("image", "create", image, "--size", "4MiB"); r.Code != 0 && r.Code != 4 {
				return fmt.Errorf("%s", r)
			}
			return nil
		})
	}
	sitetest.RequireSingleHost(t, west.JetStream().Conn())
}
