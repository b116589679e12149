//go:build medium || long

package releases_test

import (
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// A gateway of 0.3.0 needs no upgrade to be cleared without a second conflict image.
func TestClearedGatewayOfThirdReleaseFillsOneConflictImage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := harness.NewRemote(t, "--cache", "writeback")
	harness.Disconnect(t, r.Conn)
	r.Terminate()
	r.Binary = harness.ThirdRelease.Program(t)
	r.Start()
	r.Conn = r.Dial(harness.GuestImage)
	r.AwaitWrite(0, "1")
	r.Cache("2")
	r.Site.Must("client", "evict", harness.GuestDirectory, "remote")
	r.Wire.Heal()
	harness.DemandEIO(t, r.Conn)
	r.Site.MustUnless("it recovers", "client", "clear", harness.GuestDirectory, "remote")
	again := r.Dial(harness.GuestImage) // after the gateway has joined again
	defer harness.HangUp(again)
	harness.DemandEIO(t, again)
	if kept := r.Site.ConflictImages(harness.GuestDirectory); len(kept) != 1 {
		t.Errorf("the conflict images: %+v", kept)
	}
}
