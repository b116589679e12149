package source

import (
	"context"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

// allowing admits all sites but one.
type allowing struct{ refused string }

func (a allowing) Admit(_, site string) error {
	if site == a.refused {
		return fault.New(fault.Denied, "no peer")
	}
	return nil
}

func (allowing) Disconnected(events.DirectoryID, string) bool { return false }

func (allowing) Register(context.Context, events.PositionCommitted) error { return nil }

// claims applies n claims of a site and returns what the copy knows then.
func claims(t *testing.T, r *store.Store, n int, site uint16) lineage.History {
	t.Helper()
	for range n {
		end := r.Applied()
		tag, err := end.Position.Tag().Next(site)
		if err != nil {
			t.Fatal(err)
		}
		claim := events.TagClaimed{Tag: tag, Reason: events.TagOpened, Site: "east", Predecessor: end}
		_, claim.Mark = claim.Encode(1)
		if err := r.Apply(&claim, 1); err != nil {
			t.Fatal(err)
		}
	}
	return host.HistoryOf(r)
}

func newCopy(t *testing.T) *store.Store {
	t.Helper()
	r, err := store.Create(vfs.OS(), sitetest.Folder(t)+"/copy", store.Identity{Directory: "00112233aabbccdd", History: "h"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

// A long history is asked for page by page, as far back as a comparison needs.
func TestHistoryOfAnotherSite(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	theirs := newCopy(t)
	source := Server{
		ID: "00112233aabbccdd", Name: events.DirectoryName{Pool: "vms", Path: "/prod"}, Store: theirs, Followers: allowing{"stranger"},
	}
	stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, api.HistoryRead.Handle(source.ID, source.history))
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	old := claims(t, theirs, 10, 1)
	whole := claims(t, theirs, 3*tagsPerPage, 1)
	diverged := newCopy(t)
	for _, claim := range old.Tags {
		if err := diverged.Apply(&claim, 1); err != nil {
			t.Fatal(err)
		}
	}
	h := host.RemoteCopy{Conn: at.Bus.Conn(), Directory: source.ID, Self: "west"}
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	for _, c := range []struct {
		name string
		ours lineage.History
		tags int // at most, that travel
		want lineage.Kind
	}{
		{"level", whole, 1, lineage.Same},
		{"long behind", old, 3*tagsPerPage + 1, lineage.Lagging},
		{"long parted", claims(t, diverged, 2, 2), 3*tagsPerPage + 10, lineage.Diverged},
		{"empty", lineage.History{}, 3*tagsPerPage + 10, lineage.Lagging},
	} {
		got, err := h.History(ctx, c.ours)
		if err != nil {
			t.Fatal(err)
		}
		r := lineage.Compare(c.ours, got)
		if r.Kind != c.want || !r.Exact || len(got.Tags) > c.tags || !got.End.Same(whole.End) {
			t.Errorf("%s: %s (exact %v), %d tags", c.name, r.Kind, r.Exact, len(got.Tags))
		}
		if c.want == lineage.Diverged && !r.Common.Same(old.End) {
			t.Errorf("%s: at %v, want %v", c.name, r.Common.Position, old.End.Position)
		}
	}
	h.Self = "stranger"
	if _, err := h.History(ctx, old); fault.CodeOf(err) != fault.Denied {
		t.Errorf("who is no peer is told: %v", err)
	}
}
