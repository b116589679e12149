package main

import (
	"testing"

	"tidemark/internal/harness/sitetest"
)

// Both sites say, before a fail-over needs it, that one of them cannot be reached back.
func TestStatusTellsOfPeers(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	east, west := startNeighbour(t, "east"), startNeighbour(t, "west")
	west.stop(t)
	west.start("west", "--advertise", "tls"+east.values["nats"][len("nats"):]) // where TLS is not spoken
	for _, g := range []*neighbour{east, west} {
		g.must("", "pool", "create", "p")
	}
	west.must(east.must("", "mirror", "peer", "create-token", "p"), "mirror", "peer", "import-token", "p")
	east.eventually("it cannot reach west", "this site cannot reach it at tls://", true, "status")
	west.eventually("it is not reached back", "it cannot reach this site at tls://", true, "status")
	west.must("", "mirror", "peer", "remove", "p", "east")
	east.eventually("it says who ended it", "site west ended the mirroring", true, "status")
}
