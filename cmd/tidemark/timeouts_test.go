package main

import (
	"fmt"
	"testing"

	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/services/journal"
	"tidemark/services/notifier"
	"tidemark/services/policy"
	"tidemark/services/replayer"
)

// testTimeouts returns the timeouts with which a test runs a command.
func testTimeouts(t testing.TB) Timeouts {
	return Timeouts{
		Timeouts: sitetest.Timeouts(t, program.DefaultTimeouts()),
		Journal:  sitetest.Timeouts(t, journal.DefaultTimeouts()),
		Replayer: sitetest.Timeouts(t, replayer.DefaultTimeouts()),
		Policy:   sitetest.Timeouts(t, policy.DefaultTimeouts()),
		Notifier: sitetest.Timeouts(t, notifier.DefaultTimeouts()),
	}
}

// Other tests run with other timeouts, and would not notice a change of those that users rely on.
func TestDefaultTimeouts(t *testing.T) {
	t.Parallel()
	to := ProcessTimeouts().Timeouts
	const want = "{NBDStop:15s ServiceStop:30s OtherStop:5s Monitor:5s Completion:2s DashboardLookup:1s NBDHandshake:10s NBDDrain:5s " +
		"Embedder:5s Directories:20s GatewayOpen:30s Settle:5s Details:2s Loss:500ms OldCopies:5s}"
	if got := fmt.Sprintf("%+v", to); got != want {
		t.Errorf("the program runs with\n%s, want\n%s", got, want)
	}
	if to.NBDStop <= 2*to.NBDDrain {
		t.Error("an NBD server must have the time to drain its requests and close its devices")
	}
}
