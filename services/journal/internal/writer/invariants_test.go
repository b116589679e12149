package writer

import (
	"log/slog"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
)

// divertLog gives the writer a log that does not fail the test.
func (r *rig) divertLog() *sitetest.Log {
	log := new(sitetest.Log)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.logger = slog.New(slog.NewTextHandler(log, nil))
	return log
}

// staleGuard gives a change the version that its object has already.
type staleGuard struct{ version events.Position }

func (g *staleGuard) Admit(_ events.Position, versions []events.Position) error {
	g.version = versions[0]
	return nil
}

func (g *staleGuard) Admitted() (events.Request, events.Position, []events.Position) {
	return events.Request{}, g.version, []events.Position{g.version}
}

func TestVersionThatDoesNotGrowIsReported(t *testing.T) {
	r := newRig(t)
	check(t, <-r.write(0, 1, block))
	log, c, done := r.divertLog(), writeChange(r.image, 0, []byte{2}, false), make(chan error, 1)
	c.Guard = &staleGuard{}
	r.Submit(t.Context(), c, func(err error) { done <- err })
	check(t, <-done)
	if !strings.Contains(log.String(), "broken invariant: an object's version does not grow") {
		t.Errorf("the log says %q", log)
	}
}

func TestMessageThatChangesBeforeItIsAppliedIsReported(t *testing.T) {
	r := newRig(t)
	log := r.divertLog()
	_, release := r.store.PauseApply()
	defer release()
	check(t, <-r.write(0, 1, block))
	r.mu.Lock()
	r.logged.batches[0].batch.Entries[0].Event.(events.Written).Data[0]++
	r.mu.Unlock()
	release()
	check(t, r.Drain(t.Context()))
	if !strings.Contains(log.String(), "broken invariant: a message has changed") {
		t.Errorf("the log says %q", log)
	}
}
