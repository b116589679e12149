package replayer

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// A following needs no peer and no other site. Here a second node of the owner's site is filled from the owner, and
// goes on from the site's one journal. Its positions go into the site's own log, where the owner finds them.
func TestFollowingASourceOfItsOwnSite(t *testing.T) {
	t.Parallel()
	east := newParty(t, "east", eastID)
	east.own("")
	must[api.Image](east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20})
	east.write("disk0", []byte("copied, "), 0)

	f := secondCopy(t, east.at)
	sitetest.Run(t, func(ctx context.Context) error { return ignoreEnd(ctx, f.own.Tail.While(ctx, f.run)) })
	sitetest.Eventually(t, "the first sync has ended", func() bool { return f.standing.isIn(Replaying) })
	east.write("disk0", []byte("then followed"), 8)
	end := east.status().Position
	sitetest.Eventually(t, "the copy is level, and has heard so", func() bool {
		head := f.Head()
		return f.own.Tail.Marks().Applied.Same(end) && head != nil && head.Logged.Same(end)
	})

	const want = "copied, then followed"
	dev, err := host.OpenReadOnly(f.own.Replica, events.ImageName{Image: "disk0"}, f.own.Ended(), func() {})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = dev.Close(t.Context()) }()
	got := make([]byte, len(want))
	if err := dev.ReadAt(t.Context(), got, 0); err != nil || string(got) != want {
		t.Errorf("the copy holds %q: %v", got, err)
	}
	if _, err := f.own.Tail.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the owner knows the copy's position", func() bool {
		return slices.ContainsFunc(east.status().Clients, func(c api.Client) bool { return c.ID == f.src.client && c.Position == end.Position })
	})
}

// secondCopy returns the following of an empty copy at another node of a site, registered with the holder there.
func secondCopy(t *testing.T, at *sitetest.Site) *following {
	t.Helper()
	node := at.Node
	node.Name = "second"
	service := host.NewService(events.ServiceReplayer, at.Bus, node, vfs.OS(), at.Log)
	t.Cleanup(service.Feeds.Close)
	dir := &directory{timeouts: new(sitetest.Timeouts(t, DefaultTimeouts())), configured: newConfigured(nil), Directory: host.NewDirectory(service, &events.AcquireRequested{
		Assignment: events.Assignment{Directory: eastID, Role: events.Slave, Epoch: 1}, Pool: "vms", Path: "/prod",
	})}

	src := fedSourceAt(t, at)
	src.client, src.clientSite = service.Clients.Self(), node.Site.UUID
	if err := errors.Join(src.register(t.Context(), events.Mark{}, true), src.openJournal(t.Context())); err != nil {
		t.Fatal(err)
	}
	r, err := store.Create(vfs.OS(), filepath.Join(t.TempDir(), "copy"), store.Identity{Directory: dir.ID, Name: dir.Name})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })

	parts := NewParts(dir, nil, nil)
	announce := func(ctx context.Context, mark events.Mark) error {
		return dir.Tenure.Announce(ctx, parts.reporter.position(mark))
	}
	always := func(context.Context) error { return nil }
	return &following{
		Parts: parts, bookmark: &bookmark{},
		own: &ownCopy{Copy: host.Borrow(dir.Directory, r, src.journal, announce)}, src: src, terms: terms{whileWanted: always, whileBest: always},
	}
}
