package journal

import (
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/services/journal/internal/ops"
)

// TestNewNamesDoNotLookLikeOthers: who asks for one is refused; what is applied, as from a site that
// knows no such rule, is not, and stays reachable as it is written.
func TestNewNamesDoNotLookLikeOthers(t *testing.T) {
	t.Parallel()
	_, _, d, _ := owning(t, 1<<20)
	l, ctx := d.opened, t.Context()
	const composed, decomposed = "Pr\u00fcfung", "Pru\u0308fung"
	snap := func(name string) error {
		_, err := l.snapshots.Create(ctx, api.SnapRequest{Image: "disk0", Snapshot: name})
		return err
	}
	create := func(name string) error {
		return l.images.Create(ctx, api.ImageCreateRequest{Image: name, Size: 1 << 20})
	}
	for _, err := range []error{create(composed), snap(composed)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	for what, err := range map[string]error{
		"create": create(decomposed), "snapshot": snap(decomposed),
		"link":   l.images.Link(ctx, api.ImageNameRequest{Image: "disk0", NewName: decomposed}),
		"rename": l.images.Rename(ctx, api.ImageNameRequest{Image: "disk0", NewName: decomposed}),
	} {
		if fault.CodeOf(err) != fault.Exists {
			t.Errorf("%s: %v", what, err)
		}
	}
	_, err := l.operations.Run(ctx, ops.Operation{Isolation: ops.Shared, Intend: func() (events.Event, error) {
		return events.ImageCreated{Image: l.Replica.NextImageID(), Name: decomposed, Size: 1 << 20, ObjectSize: 4 << 20}, nil
	}})
	if err != nil {
		t.Fatalf("an entry with such a name: %v", err)
	}
	for _, name := range []string{composed, decomposed} {
		if err := l.images.Remove(ctx, api.ImageRequest{Image: name}); err != nil {
			t.Errorf("remove %+q: %v", name, err)
		}
	}
	if err := errors.Join(create(composed), l.images.Rename(ctx, api.ImageNameRequest{Image: composed, NewName: decomposed})); err != nil {
		t.Errorf("an image gets its own name in other characters: %v", err)
	}
}
