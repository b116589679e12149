package guest

import (
	"testing"
	"time"

	"tidemark/internal/guest/hypervisor"
)

func TestGuestThatAReloadHasLeftOffIsReported(t *testing.T) {
	t.Parallel()
	host, _ := twoHookHosts(t)
	now := time.Now()
	w := &reloadWatch{files: host.files, now: func() time.Time { return now }}
	web := runningWeb(t, "", "")
	reportedInAMinute := func(state hypervisor.State) bool {
		domains := []watched{{domain: web, state: state, live: web}}
		if first := w.round(t.Context(), Host{}, domains); first != nil {
			t.Errorf("a guest that is %s is reported at once", state)
		}
		now = now.Add(time.Minute)
		return w.round(t.Context(), Host{}, domains) != nil
	}
	if reportedInAMinute(hypervisor.Stopped) {
		t.Error("a guest that was shut down is reported")
	}
	host.must(host.files.Touch(t.Context(), (&permits{uuid: webUUID}).noteFile(reloadNote)))
	if reportedInAMinute(hypervisor.Paused) {
		t.Error("a long save is reported")
	}
	if !reportedInAMinute(hypervisor.Stopped) {
		t.Error("an interrupted reload is not reported")
	}
}
