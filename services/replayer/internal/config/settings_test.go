package config

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
	"tidemark/internal/harness/sitetest/histories"
	"tidemark/services/policy"
)

func TestSnapshotGivesTheSameDirectories(t *testing.T) {
	t.Parallel()
	histories.Check(t, policy.NewCompaction, []string{events.StreamDirectories}, func() histories.Reader {
		forgotten := map[events.DirectoryID]bool{}
		c := NewDirectories(func(id events.DirectoryID) { forgotten[id] = true })
		return histories.Reader{
			Evolve: func(_ string, _ uint64, fact events.Fact) { c.Apply(fact) },
			State:  func() any { return []any{c.byID, c.members, c.vacated, c.trees, forgotten} },
		}
	}, cmp.Comparer(func(time.Time, time.Time) bool { return true }))
}
