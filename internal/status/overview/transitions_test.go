package overview

import (
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

func TestNewDirectoryShowsItsRealFaults(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*api.Status)
		want   []condition.Name
	}{
		"no replica yet": {func(*api.Status) {}, nil},
		"a namesake":     {func(s *api.Status) { s.Namesakes = []string{"west"} }, []condition.Name{condition.ReplicaMissing}},
		"a full disk":    {func(s *api.Status) { s.FullDisk = "full" }, []condition.Name{condition.DiskFull}},
		"a silent replica": {
			func(s *api.Status) { s.Replicas = []api.Replica{{Site: "west", State: api.ReplicaSilent}} },
			[]condition.Name{condition.ReplicaUnheard},
		},
	} {
		s := twenty(func(i int, s *api.Status) {
			if s.Mirrored = i == 0; s.Mirrored {
				c.change(s)
			}
		})
		s.Rows[0].ID = "new"
		s.markTransitions(map[events.DirectoryID]api.Transition{"new": api.BeingAdded})
		if got := lists.Map(s.Warnings(), func(w Warning) condition.Name { return w.Condition }); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestRemovalHidesNoFaultOfADiskOrSite(t *testing.T) {
	s := twenty(func(i int, s *api.Status) {
		if s.Mirrored = i == 0; s.Mirrored {
			s.FullDisk, s.Replicas = "full", []api.Replica{{Site: "west", State: api.ReplicaSilent}}
		}
	})
	s.Rows[0].Transition = api.BeingRemoved
	if got := s.Warnings(); len(got) != 2 {
		t.Errorf("%v, want the full disk and the silent site", got)
	}
}
