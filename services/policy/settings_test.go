package policy_test

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

func TestMirrorSet(t *testing.T) {
	t.Parallel()
	w, _ := startAll(t, "west")
	w.mirroredPool("vms")
	name := dir("vms", "/a")
	call(w, api.MirrorAdd, name)
	delay, target, limit, no := 90*time.Second, time.Minute, uint64(1<<20), -time.Second
	call(w, api.MirrorSet, api.MirrorSettings{DirectoryName: name, Delay: &delay})
	d := call(w, api.MirrorSet, api.MirrorSettings{DirectoryName: name, TargetRPO: &target, Limit: &limit})
	want := api.Following{Delay: 90, TargetRPO: 60, Limit: 1 << 20}
	if d.Following != want {
		t.Errorf("it follows with %+v, want %+v", d.Following, want)
	}
	call(w, api.MirrorSet, api.MirrorSettings{DirectoryName: name, Limit: &limit}) // as it is
	if n := w.count(events.StreamDirectories, "directory_configured"); n != 2 {
		t.Errorf("%d facts, want 2", n)
	}
	w.refused(fault.Usage, api.MirrorSet, api.MirrorSettings{DirectoryName: name, Delay: &no}, "-1s")
	w.refused(fault.Usage, api.MirrorSet, api.MirrorSettings{DirectoryName: name}, "nothing")
	w.refused(fault.NotFound, api.MirrorSet, api.MirrorSettings{DirectoryName: dir("vms", "/b"), Delay: &delay})
	w.refused(fault.NotFound, api.MirrorSet, api.MirrorSettings{DirectoryName: dir("none", "/a"), Delay: &delay})
}

// A resync is requested once, whichever node hosts the copy. It is refused for a primary and for an unmirrored
// directory.
func TestMirrorResync(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	w, h := startAll(t, "west")
	w.mirroredPool("vms")
	name := dir("vms", "/a")
	w.refused(fault.NotFound, api.MirrorResync, api.Resync{DirectoryName: name})
	call(w, api.MirrorAdd, name)
	w.awaitState(name, "mapped", events.Slave)
	if d := call(w, api.MirrorResync, api.Resync{DirectoryName: name}); d.State != "mapped" {
		t.Errorf("it was answered as %+v", d)
	}
	want := []string{"acquire /a slave -", "release /a slave", "acquire /a slave -"}
	if got := h.log(); len(got) != len(want) || got[1] != want[1] || got[2] != want[2] {
		t.Errorf("the holder was asked %q, want %q", got, want)
	}

	call(w, api.MirrorPromote, api.Promote{DirectoryName: name})
	w.refused(fault.Busy, api.MirrorResync, api.Resync{DirectoryName: name}, "tidemark mirror resync --keep SITE --keep-refused vms/a")
	call(w, api.PoolCreate, api.Pool{Pool: "local"})
	call(w, api.DirectoryCreate, dir("local", "/a"))
	w.refused(fault.NotReady, api.MirrorResync, api.Resync{DirectoryName: dir("local", "/a")}, "not mirrored")

	call(w, api.MirrorDemote, name)
	call(w, api.PeerRemove, api.PeerRemoveRequest{Pool: "vms", Peer: "beef"})
	w.refused(fault.NotReady, api.MirrorResync, api.Resync{DirectoryName: name}, "no peer")
}

// A resync that is requested while no node has the replica reaches the node when it returns.
func TestMirrorResyncIsAskedForAhead(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "west")
	w.startPolicy()
	w.startNotifier()
	w.mirroredPool("vms")
	name := dir("vms", "/a")
	call(w, api.MirrorAdd, name)
	if d := call(w, api.MirrorResync, api.Resync{DirectoryName: name, KeepRefused: true}); d.State != "stalled" {
		t.Errorf("it was answered as %+v", d)
	}
	w.both("node-1", "inc-1", newFakeHolder())
	w.awaitState(name, "mapped", events.Slave)
	for _, f := range w.facts(events.StreamNotifications) {
		if a, ok := f.(*events.AcquireRequested); ok && (a.Resync != 1 || !a.KeepRefused) {
			t.Errorf("it was asked %+v", a)
		}
	}
}

// A copy is paused and resumed by name. What is primary has none, and balance leaves a paused one where it is: another
// node would have to copy it.
func TestMirrorPause(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	w, _ := startAll(t, "west")
	w.mirroredPool("vms")
	name, yes, no := dir("vms", "/a"), true, false
	call(w, api.MirrorAdd, name)
	w.awaitState(name, "mapped", events.Slave)
	if d := call(w, api.MirrorSet, api.MirrorSettings{DirectoryName: name, Paused: &yes}); !d.Paused {
		t.Errorf("it follows with %+v", d.Following)
	}
	call(w, api.MirrorPromote, api.Promote{DirectoryName: name, Force: true})
	w.refused(fault.Busy, api.MirrorSet, api.MirrorSettings{DirectoryName: name, Paused: &yes}, "is primary here")
	if d := call(w, api.MirrorSet, api.MirrorSettings{DirectoryName: name, Paused: &no}); d.Paused {
		t.Errorf("it follows with %+v", d.Following)
	}
}

// Settings of a journal are kept one by one, by whichever policy, and given back one by one.
func TestJournalSet(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "west")
	_, stop := w.startPolicy()
	w.startNotifier()
	w.mirroredPool("vms")
	name := dir("vms", "/a")
	call(w, api.DirectoryCreate, name)
	set := func(r api.JournalSetRequest) api.JournalSettings {
		t.Helper()
		r.DirectoryName = name
		return call(w, api.JournalSet, r)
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
