package applier

import (
	"log/slog"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

// openWithLog opens an applier that does not run, and whose log does not fail the test.
func (r *rig) openWithLog() *sitetest.Log {
	log := new(sitetest.Log)
	r.open(func(cfg *Config) { cfg.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	return log
}

func TestCheckpointOfUnsafeMessageIsReported(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	log := r.openWithLog()
	r.begin()
	r.applier.becameSafe(r.applier.queue[0].message.Ends(), 1)
	for i, it := range r.applier.queue {
		if err := r.store.Apply(it.message, it.seq); err != nil {
			t.Fatal(err)
		}
		if err := r.applier.checkpoint(r.ctx()); err != nil {
			t.Fatal(err)
		}
		if strings.Contains(log.String(), "broken invariant: a checkpoint is ahead of what is safe") != (i > 0) {
			t.Errorf("after message %d, the log says %q", it.seq, log)
		}
	}
}

func TestNoKindOfTrimDeletesWhatIsNeeded(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.open(owner)
	r.begin()
	state, err := r.log.State(r.ctx())
	if err != nil {
		t.Fatal(err)
	}
	early, always := events.Mark{Position: r.mark.Position - 1}, func(uint64, events.Mark) bool { return true }
	for name, c := range map[string]struct{ follower, committed events.Mark }{"a follower": {early, r.mark}, "replay": {r.mark, early}} {
		tr := &trimmer{log: r.log, needed: c.follower.Position}
		for _, err := range []error{tr.cut(r.ctx(), state.Last+1, r.mark, c.committed), tr.trimHistory(r.ctx(), state, c.committed, always)} {
			if err == nil || !strings.Contains(err.Error(), "broken invariant") || r.state().First != state.First {
				t.Errorf("%s needs the last message, and the log begins at %d: %v", name, r.state().First, err)
			}
		}
	}
}
