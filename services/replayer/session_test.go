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
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
)

// A following needs no peer and no other site. Here a second node of the owner's site is filled from the owner, and
// goes on from the site's one journal. Its positions go into the site's own log, where the owner finds them.
func TestFollowingASourceOfItsOwnSite(t *testing.T) {
	t.Parallel()
	east := newParty(t, "east", eastID)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 1 << 20})
	east.write("disk0", []byte("copied, "), 0)

	f := secondCopy(t, east.at)
	sitetest.Run(t, func(ctx context.Context) error {
		if err := f.Copy.Applier.RunWhile(ctx, f.Run); ctx.Err() == nil {
			return err
		}
		return nil
	})
	sitetest.Eventually(t, "the first sync has ended", func() bool { return f.Status.IsIn(follow.Replaying) })
	east.write("disk0", []byte("then followed"), 8)
	end := east.status().Position
	sitetest.Eventually(t, "the copy is level, and has heard so", func() bool {
		head := f.Head()
		return f.Copy.Applier.Marks().Applied.Same(end) && head != nil && head.Logged.Same(end)
	})

	const want = "copied, then followed"
	dev, err := host.OpenReadOnly(f.Copy.Store, events.ImageName{Image: "disk0"}, f.Copy.Ended(), func() {})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = dev.Close(t.Context()) }()
	got := make([]byte, len(want))
	if err := dev.ReadAt(t.Context(), got, 0); err != nil || string(got) != want {
		t.Errorf("the copy holds %q: %v", got, err)
	}
	if _, err := f.Copy.Applier.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the owner knows the copy's position", func() bool {
		return slices.ContainsFunc(east.status().Followers, func(c api.Follower) bool { return c.ID == f.Source.Follower && c.Position == end.Position })
	})
}

// secondCopy returns the following of an empty copy at another node of a site, registered with the holder there.
func secondCopy(t *testing.T, at *sitetest.Site) *follow.Session {
	t.Helper()
	node := at.Node
	node.Name = "second"
	service := host.NewService(events.ServiceReplayer, at.Bus, node, vfs.OS(), at.Log)
	t.Cleanup(service.Feeds.Close)
	dir := &follow.Directory{Timeouts: new(sitetest.Timeouts(t, DefaultTimeouts())), Config: config.NewDirectories(nil), Directory: host.NewDirectory(service, &events.AcquireRequested{
		Directory: eastID, Role: events.Slave, Epoch: 1, Pool: "vms", Path: "/prod",
	})}

	src := fedSourceAt(t, at)
	src.Follower, src.FollowerSite = service.Followers.Self(), node.Site.UUID
	if err := errors.Join(src.Register(t.Context(), events.Mark{}, true), src.OpenJournal(t.Context())); err != nil {
		t.Fatal(err)
	}
	r, err := store.Create(vfs.OS(), filepath.Join(sitetest.Folder(t), "copy"), store.Identity{Directory: dir.ID, Name: dir.Name})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })

	parts := follow.NewParts(dir, nil, nil)
	announce := func(ctx context.Context, mark events.Mark) error {
		return dir.Token.Announce(ctx, parts.Reporter.Position(mark))
	}
	always := func(context.Context) error { return nil }
	return &follow.Session{
		Parts: parts, Bookmark: &follow.Bookmark{},
		Copy: &follow.Copy{Copy: host.Borrow(dir.Directory, r, src.Journal, announce)}, Source: src, Guards: follow.Guards{WhileWanted: always, WhileBest: always},
	}
}

// sourceAt is the directory at a site that is reached over its own connection.
func sourceAt(at *sitetest.Site) *follow.Source {
	wire := &link.Wire{Bus: at.Bus}
	return &follow.Source{Link: link.Over(wire, wire), Ended: context.Background(), Leave: func() {}, Directory: eastID, Timeouts: new(DefaultTimeouts())}
}

// fedSourceAt is sourceAt of a source that can be asked to feed.
func fedSourceAt(t *testing.T, at *sitetest.Site) *follow.Source {
	t.Helper()
	src := sourceAt(at)
	var err error
	if src.Link.Feeds, err = feed.NewClient(at.Bus.Conn(), src.Link.Window, nil, at.Log); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(src.Link.Feeds.Close)
	return src
}
