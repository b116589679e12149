package policy_test

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

func TestRetentionEndsOnlyOnRequest(t *testing.T) {
	t.Parallel()
	w, name := newWorld(t, "west"), dir("vms", "/a")
	w.startPolicy()
	w.mirroredPool("vms")
	call(w, api.MirrorAdd, name)
	retain := func(d time.Duration) api.MirrorSettings { return api.MirrorSettings{DirectoryName: name, Retain: &d} }
	recorded := func() (last time.Duration) {
		for _, fact := range w.facts(events.StreamDirectories) {
			if f, ok := fact.(*events.DirectoryConfigured); ok {
				last = f.Retain
			}
		}
		return last
	}

	w.refused(fault.Usage, api.MirrorSet, retain(-time.Hour), "retain")
	call(w, api.MirrorSet, retain(time.Hour))
	limit := uint64(1)
	if d := call(w, api.MirrorSet, api.MirrorSettings{DirectoryName: name, Limit: &limit}); d.Retain != 3600 || recorded() != time.Hour {
		t.Errorf("another setting has changed it to %v: %+v", recorded(), d.Following)
	}
	w.refused(fault.Busy, api.MirrorRemove, name, "--retain off")

	call(w, api.MirrorSet, retain(time.Minute))
	if d := call(w, api.MirrorSet, retain(0)); d.Retain != 0 || recorded() >= 0 {
		t.Errorf("off is recorded as %v: %+v", recorded(), d.Following)
	}
}
