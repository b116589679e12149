package journal

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp/cmpopts"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest/histories"
	"tidemark/services/journal/internal/writer"
	"tidemark/services/policy"
)

func TestSnapshotGivesTheSameOverrides(t *testing.T) {
	t.Parallel()
	histories.Check(t, policy.NewCompaction, []string{events.StreamDirectories}, func() histories.Reader {
		c := newOverrides()
		return histories.Reader{
			Evolve: func(_ string, _ uint64, fact events.Fact) { c.apply(fact) },
			State:  func() any { return []any{c.journals, c.clusters, c.trees.All(), wait.Fired(c.clustered)} },
		}
	}, cmpopts.IgnoreFields(writer.Outage{}, "Since"))
}

func TestOutageOutlastsASnapshot(t *testing.T) {
	t.Parallel()
	c, lost := newOverrides(), &events.QuorumChanged{Directory: "d", Outcome: events.OutcomeNoQuorum}
	c.evolveCluster("d", lost)
	since := time.Unix(1, 0)
	c.clusters["d"].outage.Since = since
	_, changed := copies{overrides: c, id: "d"}.cluster()
	c.apply(&events.StreamSnapshot{Stream: events.StreamDirectories, Facts: []events.SequencedFact{{Sequence: 1, Fact: lost}}})
	if got := c.clusters["d"].outage.Since; !got.Equal(since) || !wait.Fired(changed) {
		t.Errorf("the outage began at %s, want %s; its waiter was woken: %t", got, since, wait.Fired(changed))
	}
}
