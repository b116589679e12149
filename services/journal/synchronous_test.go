package journal

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// Only a replica at another site releases a flush, and only with a mark of this history.
func TestConfirmationsAreChecked(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 8<<20)
	own := at.Node.Site.UUID
	for _, f := range []events.Fact{
		&events.MirrorEnabled{Pool: "vms"},
		&events.PeerAdded{Pool: "vms", Peer: "pool-uuid", Site: "pool", SameSite: true},
		&events.PeerAdded{Pool: "vms", Peer: "west-uuid", Site: "west"},
	} {
		_, err := at.Bus.Publish(t.Context(), events.StreamPools, f)
		wantNil(t, err)
	}
	sitetest.Eventually(t, "the peers are known", func() bool { return s.clients.Peers.Has("vms", "west-uuid") })
	before := d.opened.Tail.Marks().Logged
	for name, site := range map[string]string{"west.n": "west-uuid", "pool.n": "pool-uuid", "east.copy": own} {
		wantNil(t, s.clients.Register(t.Context(), at.Bus, client(d, name, site, before)))
	}
	configure(t, at, d, events.JournalSettings{Synchronous: events.AwayWait})
	sitetest.Eventually(t, "it waits", func() bool { return d.localStatus().Synchronous != nil })
	dev, flushed := open(t, s, "vms/prod/disk0"), make(chan error, 1)
	write(t, dev, pattern(1, 4096), 0, false)
	end := d.opened.Tail.Marks().Logged
	dev.Flush(t.Context(), func(err error) { flushed <- err })
	wantNil(t, d.opened.Tail.Sync(t.Context()))
	diverged, beyond := end, end
	diverged.Chain++
	beyond.Position += 100
	for _, c := range []struct {
		word  api.Confirmation
		taken bool
	}{
		{api.Confirmation{Client: "east.copy", Site: own, Safe: end}, false},
		{api.Confirmation{Client: "pool.n", Site: "pool-uuid", Safe: end}, false},
		{api.Confirmation{Client: "west.other", Site: "west-uuid", Safe: end}, false},
		{api.Confirmation{Client: "west.n", Site: "north-uuid", Safe: end}, false},
		{api.Confirmation{Client: "west.n", Site: "west-uuid", Safe: diverged}, false},
		{api.Confirmation{Client: "west.n", Site: "west-uuid", Safe: beyond}, false},
		{api.Confirmation{Client: "west.n", Site: "west-uuid", Safe: end, Unfit: api.UnfitRelaxed}, true},
		{api.Confirmation{Client: "west.n", Site: "west-uuid", Safe: before}, true},
	} {
		if _, err := call[api.Nothing](t, at, d, api.SyncConfirm, c.word); (err == nil) != c.taken || len(flushed) > 0 {
			t.Fatalf("%+v: %v, and %d flushes answered", c.word, err, len(flushed))
		}
	}
	if needs := d.opened.syncMirror.Needs; !needs(client(d, "west.n", "west-uuid", before)) || needs(client(d, "pool.n", "pool-uuid", before)) {
		t.Error("the journal must wait for the replica at west, and for no other")
	}
	must[api.Nothing](t, at, d, api.SyncConfirm, api.Confirmation{Client: "west.n", Site: "west-uuid", Safe: d.opened.Tail.Marks().Logged})
	wantNil(t, <-flushed)
	configure(t, at, d, events.JournalSettings{}) // the session ends without a replica
}
