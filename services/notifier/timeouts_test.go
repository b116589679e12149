package notifier

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

// Other tests run with other timeouts, and would not notice a change of those that users rely on.
func TestDefaultTimeouts(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	to := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log}).timeouts
	const want = "{Silence:10s Delivery:10s LogRequest:1s Message:20s Webhook:{Attempt:15s Connect:10s Redelivery:5s} Monitor:{Interval:5s Survey:20s Settle:10s}}"
	if got := fmt.Sprintf("%+v", to); got != want {
		t.Errorf("the service runs with\n%s, want\n%s", got, want)
	}
	if to.Silence <= events.LeaseWait {
		t.Error("a lease must end before its holder is presumed dead")
	}
}
