package lease_test

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/bus"
)

func TestLateAnswersRenewALease(t *testing.T) {
	at := sitetest.Start(t, "east")
	link := sitetest.NewLink(t, at.Server.URL())
	b, err := bus.Connect(bus.Config{URL: link.URL, Log: at.Log})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	k, err := lease.Take(t.Context(), lease.Config{Bus: b, Node: "n", Service: events.ServiceJournal, Incarnation: "1", Log: at.Log}, nil)
	if err != nil {
		t.Fatal(err)
	}
	link.Slow(lease.AskTime*3/4, 0) // each way
	slowed := time.Now()
	defer k.Keep(t.Context(), func() bool { return true })()
	sitetest.Eventually(t, "the lease is renewed", func() bool { return k.Lease().GoodAt(slowed.Add(events.LeaseTerm)) })
}
