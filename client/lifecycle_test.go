package client_test

import (
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/bus"
)

// announced returns the events about images and snapshots, once the last of them is there.
func (s *site) announced(last string) (all []string) {
	s.t.Helper()
	sitetest.Eventually(s.t, last, func() bool {
		all = nil
		state, err := s.Bus.State(s.ctx, events.StreamLifecycle)
		must(s.t, err)
		must(s.t, s.Bus.ReadTo(s.ctx, events.StreamLifecycle, state.First, state.Last, func(m bus.Message) error {
			fact, err := events.Unmarshal(m.Data)
			if n, ok := fact.(*events.LifecycleNoted); ok && (strings.HasPrefix(string(n.What), "image_") || n.What == events.SnapshotWasCreated) {
				all = append(all, string(n.What)+" "+n.With)
			}
			return err
		}))
		return slices.Contains(all, last)
	})
	return all
}

func TestOperationsOfAProgramAreAnnouncedAndItsReplaysAreNot(t *testing.T) {
	t.Parallel()
	s := newSite(t, endless)
	s.play("a create n; a resize n 8; a snapshot n s")
	want := []string{"image_created n", "image_resized n", "snapshot_created n@s"}
	s.announced(want[2])
	point := s.point()
	s.play("a create m; a rename m k")
	s.promoteByForce(point)
	s.wantRecovered("a")
	s.play("a remove k")
	if got := s.announced("image_removed k"); !slices.Equal(got, append(want, "image_removed k")) {
		t.Errorf("%q", got)
	}
}
