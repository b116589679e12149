package lease_test

import (
	"testing"
	"testing/synctest"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/bus"
)

func TestTerm(t *testing.T) {
	at := func(ms time.Duration) time.Time { return time.Unix(1e9, 0).Add(ms * time.Millisecond) }
	l := lease.New()
	for _, s := range []struct {
		what  string
		do    func()
		until time.Duration
	}{
		{"a renewal", func() { l.Renewed(at(0)) }, 2500},
		{"a proof", func() { l.Alone(at(2000), at(2100)) }, 4500},
		{"the late answer to an older renewal", func() { l.Renewed(at(500)) }, 4500},
		{"a proof that ends after the term", func() { l.Alone(at(4400), at(4500)) }, 4500},
		{"a renewal after a lapse", func() { l.Renewed(at(9000)) }, 11500},
	} {
		s.do()
		if !l.GoodAt(at(s.until-1)) || l.GoodAt(at(s.until)) {
			t.Errorf("after %s the term does not end at %d ms", s.what, s.until)
		}
	}
	l.End()
	l.Renewed(at(9500))
	if l.GoodAt(at(9500)) {
		t.Error("a lease that has ended is good")
	}
}

func TestAwait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := lease.New()
		time.AfterFunc(4*time.Second, func() { l.Renewed(time.Now()) })
		if err := l.Await(t.Context()); err != nil {
			t.Errorf("an election is only a pause: %v", err)
		}
		time.Sleep(events.LeaseTerm)
		if err := l.Await(t.Context()); fault.CodeOf(err) != fault.NoQuorum {
			t.Errorf("lapsed: %v", err)
		}
		time.AfterFunc(time.Second, l.End)
		if err := l.Await(t.Context()); fault.CodeOf(err) != fault.Fenced {
			t.Errorf("ended: %v", err)
		}
	})
}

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
	link.Slow(lease.RequestTimeout*3/4, 0) // each way
	slowed := time.Now()
	defer k.Keep(t.Context(), func() bool { return true })()
	sitetest.Eventually(t, "the lease is renewed", func() bool { return k.Lease().GoodAt(slowed.Add(events.LeaseTerm)) })
}
