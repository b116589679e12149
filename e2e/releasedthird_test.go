package e2e_test

import (
	"testing"

	"tidemark/internal/harness/sitetest"
)

// A gateway of 0.3.0 needs no upgrade to be cleared without a second conflict image.
func TestClearedGatewayOfThirdReleaseFillsOneConflictImage(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	r := newRemote(t, "--cache", "writeback")
	disconnect(t, r.conn)
	r.terminate()
	r.binary = thirdRelease.program(t)
	r.start()
	r.conn = r.dial(guestImage)
	r.awaitWrite(0, "1")
	r.cache("2")
	r.site.must("client", "evict", guestDirectory, "remote")
	r.wire.Heal()
	demandEIO(t, r.conn)
	r.site.mustUnless("it recovers", "client", "clear", guestDirectory, "remote")
	again := r.dial(guestImage) // after the gateway has joined again
	defer hangUp(again)
	demandEIO(t, again)
	if kept := r.site.conflictImages(guestDirectory); len(kept) != 1 {
		t.Errorf("the conflict images: %+v", kept)
	}
}
