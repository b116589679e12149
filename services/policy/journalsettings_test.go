package policy_test

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// Settings of a journal are kept one by one, by whichever policy, and given back one by one.
func TestJournalSet(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "west")
	_, stop := w.startPolicy()
	w.startNotifier()
	w.mirroredPool("vms")
	name := dir("vms", "/a")
	call[api.Directory](w, api.DirectoryCreate, name)
	set := func(r api.JournalSetRequest) api.JournalSettings {
		t.Helper()
		r.DirectoryName = name
		return call[api.JournalSettings](w, api.JournalSet, r)
	}
	if s := set(api.JournalSetRequest{}); s.At != 0 || s.Role != events.Master || s.LimitBytes != nil {
		t.Errorf("before anything was set: %+v", s)
	}
	limit, never, age, sites := int64(1<<30), int64(-1), time.Second, []string{"elsewhere"}
	set(api.JournalSetRequest{LimitBytes: &limit, FlushAge: &age})
	set(api.JournalSetRequest{LagBytes: &never, NeverDisconnect: &sites})
	set(api.JournalSetRequest{LimitBytes: &limit}) // as it is
	if n := w.count(events.StreamDirectories, "journal_configured"); n != 2 {
		t.Errorf("%d facts, want 2", n)
	}
	stop()
	w.startPolicy()
	zero := time.Duration(0)
	s := set(api.JournalSetRequest{FlushAge: &zero})
	if s.LimitBytes == nil || *s.LimitBytes != limit || s.LagBytes == nil || *s.LagBytes != 0 || s.FlushSeconds != nil ||
		len(s.NeverDisconnect) != 1 || s.NeverDisconnect[0] != "elsewhere" {
		t.Errorf("after a restart: %+v", s)
	}
	for _, f := range w.facts(events.StreamDirectories) {
		if c, ok := f.(*events.JournalConfigured); ok && c.NeverDisconnect != nil && c.NeverDisconnect["beef"] != "elsewhere" {
			t.Errorf("the log names %v", c.NeverDisconnect)
		}
	}

	small, strangers := int64(1<<20), []string{"nowhere"}
	w.refused(fault.Usage, api.JournalSet, api.JournalSetRequest{DirectoryName: name, LimitBytes: &small}, "64MiB")
	w.refused(fault.Usage, api.JournalSet, api.JournalSetRequest{DirectoryName: name, LimitBytes: &never}, "64MiB")
	w.refused(fault.NotFound, api.JournalSet, api.JournalSetRequest{DirectoryName: name, NeverDisconnect: &strangers}, `"nowhere"`, "elsewhere")
	w.refused(fault.NotFound, api.JournalSet, api.JournalSetRequest{DirectoryName: dir("vms", "/b"), LimitBytes: &limit})
	w.refused(fault.NotFound, api.JournalSet, api.JournalSetRequest{DirectoryName: dir("none", "/a"), LimitBytes: &limit})
}
