package policy_test

import (
	"bytes"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy"
)

// A restart of policy and notifier sends nothing again.
func TestRestartSendsNothingAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "east")
	_, stopPolicy := w.startPolicy()
	_, stopNotifier := w.startNotifier()
	h := newFakeHolder()
	w.both("node-1", "inc-1", h)
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	for i := range 5 {
		name := dir("vms", fmt.Sprintf("/d%d", i))
		call(w, api.DirectoryCreate, name)
		w.awaitState(name, "mapped", events.Master)
	}
	before := call(w, api.DirectoryList, api.PoolFilter{})
	asked := h.log()
	lengths := w.lengths()

	stopPolicy()
	stopNotifier()
	w.startPolicy()
	w.startNotifier()
	after := call(w, api.DirectoryList, api.PoolFilter{})
	if !reflect.DeepEqual(before, after) {
		t.Errorf("before %+v\nafter  %+v", before, after)
	}
	// One more directory proves that both are at work again.
	call(w, api.DirectoryCreate, dir("vms", "/after"))
	w.awaitState(dir("vms", "/after"), "mapped", events.Master)
	if got := h.log(); len(got) != len(asked)+1 {
		t.Errorf("asked again: %q", got[len(asked):])
	}
	lengths[events.StreamDirectories] += 2
	lengths[events.StreamNotifications] += 2
	if got := w.lengths(); !reflect.DeepEqual(got, lengths) {
		t.Errorf("streams hold %v facts, want %v", got, lengths)
	}
}

func (w *world) lengths() map[string]int {
	n := map[string]int{}
	for _, s := range []string{events.StreamDirectories, events.StreamNotifications, events.StreamInstances} {
		n[s] = len(w.facts(s))
	}
	return n
}

// A node starts again: its directories are acquired again, under an epoch of their own.
func TestNodeStartsAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "east")
	w.startPolicy()
	w.startNotifier()
	h := newFakeHolder()
	stop := w.both("node-1", "inc-1", h)
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	name := dir("vms", "/db")
	call(w, api.DirectoryCreate, name)
	w.awaitState(name, "mapped", events.Master)
	stop()
	w.awaitState(name, "stalled", events.Master)
	w.both("node-1", "inc-2", h)
	d := w.awaitState(name, "mapped", events.Master)
	if d.Epoch != 2 || len(h.log()) != 2 {
		t.Errorf("after the restart: %+v, asked %q", d, h.log())
	}
}

// A node is presumed dead: it is fenced, and another takes over with a higher epoch. When it resumes it detects the
// fence, releases everything, and only then returns as a new incarnation.
func TestSilentNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "east")
	w.startPolicy()
	w.startNotifier()
	a, b := newFakeHolder(), newFakeHolder()
	w.both("a", "inc-a", a)
	w.eventually("a is known", func() bool { return w.count(events.StreamInstances, "instance_added") == 2 })
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	name := dir("vms", "/db")
	d := call(w, api.DirectoryCreate, name)
	if d.Node != "a" {
		t.Fatalf("created: %+v", d)
	}
	release := make(chan struct{})
	a.set(nil, func(*events.ReleaseRequested) (bool, error) { <-release; return true, nil })
	w.both("b", "inc-b", b)
	w.eventually("b is known", func() bool { return w.count(events.StreamInstances, "instance_added") == 4 })
	// What the notifier would say, had it not heard a for too long: the agent itself
	// goes on, as a stopped process does when it is continued.
	w.publish(events.StreamInstances, &events.InstanceRemoved{Node: "a", Service: events.ServiceJournal, Incarnation: "inc-a", Reason: "silent"})
	w.eventually("b holds it", func() bool { d = w.state(name); return d.Node == "b" && d.Epoch == 2 })
	w.eventually("a lets go", func() bool {
		return reflect.DeepEqual(a.log(), []string{"acquire /db master -", "release /db master"})
	})
	if n := w.count(events.StreamInstances, "instance_added"); n != 4 {
		t.Errorf("a was added again before it had let go: %d were added", n)
	}
	close(release)
	w.eventually("a is back", func() bool { return w.count(events.StreamInstances, "instance_added") == 5 })
	back := w.facts(events.StreamInstances)
	if f := back[len(back)-1].(*events.InstanceAdded); f.Node != "a" || f.Incarnation == "inc-a" {
		t.Errorf("it came back as %+v", f)
	}
	w.awaitState(name, "mapped", events.Master)
	if got := b.log(); len(got) != 1 {
		t.Errorf("b was asked %q", got)
	}
	if got := w.count(events.StreamDirectories, "directory_fenced"); got != 1 {
		t.Errorf("fenced %d times", got)
	}
}

// Requests to an incarnation that died are answered in its place.
func TestDeadIncarnation(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "east")
	w.startPolicy()
	w.startNotifier()
	h := newFakeHolder()
	hang := make(chan struct{})
	h.set(func(*events.AcquireRequested) error { <-hang; return nil }, nil)
	journal := w.startAgent("node-1", "inc-1", events.ServiceJournal, h)
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	name := dir("vms", "/db")
	go func() { _, _ = try(w, api.DirectoryCreate, name) }()
	w.eventually("the acquire hangs", func() bool { return len(h.log()) == 1 })
	w.publish(events.StreamInstances, &events.InstanceRemoved{Node: "node-1", Service: events.ServiceJournal, Incarnation: "inc-1", Reason: "silent"})
	w.eventually("the notifier answers", func() bool {
		for _, f := range w.facts(events.StreamNotifications) {
			if ack, ok := f.(*events.AcquireAcknowledged); ok {
				return ack.Code == string(fault.Fenced) && ack.Incarnation == "inc-1"
			}
		}
		return false
	})
	close(hang)
	journal()
	w.startAgent("node-1", "inc-2", events.ServiceJournal, h)
	w.awaitState(name, "mapped", events.Master)
}

// Two policies at once: every command takes effect once, and nothing is asked twice.
func TestTwoPolicies(t *testing.T) {
	t.Parallel()
	w, h := startAll(t, "east")
	w.startPolicy()
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	const directories, writers = 10, 4
	results := make(chan error, directories*writers)
	for i := range directories {
		for range writers {
			go func() {
				_, err := try(w, api.DirectoryCreate, dir("vms", fmt.Sprintf("/d%d", i)))
				results <- err
			}()
		}
	}
	created := 0
	for range directories * writers {
		switch err := <-results; fault.CodeOf(err) {
		case "":
			created++
		case fault.Exists:
		default:
			t.Error(err)
		}
	}
	if created != directories {
		t.Errorf("%d creations succeeded, want %d", created, directories)
	}
	for i := range directories {
		w.awaitState(dir("vms", fmt.Sprintf("/d%d", i)), "mapped", events.Master)
	}
	for i := range directories {
		acquires := 0
		for _, asked := range h.log() {
			if strings.HasPrefix(asked, fmt.Sprintf("acquire /d%d ", i)) {
				acquires++
			}
		}
		if acquires != 1 {
			t.Errorf("/d%d was acquired %d times", i, acquires)
		}
	}
	if n := w.count(events.StreamDirectories, "directory_mapped"); n != directories {
		t.Errorf("%d mappings, want %d", n, directories)
	}
	// Reads at either are as new as the last answer of the other.
	for i := range 20 {
		pool := fmt.Sprintf("pool-%d", i)
		call(w, api.PoolCreate, api.Pool{Pool: pool})
		w.refused(fault.Exists, api.PoolCreate, api.Pool{Pool: pool})
		call(w, api.DirectoryList, api.PoolFilter{Pool: pool})
	}
}

// No live node: the command succeeds, the directory waits.
func TestStalled(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "west")
	w.startPolicy()
	w.startNotifier()
	w.mirroredPool("vms")
	name := dir("vms", "/db")
	if d := call(w, api.MirrorAdd, name); d.State != "stalled" {
		t.Errorf("added: %+v", d)
	}
	w.refused(fault.NotReady, api.MirrorPromote, api.Promote{DirectoryName: name}, "journal")
	call(w, api.MirrorRemove, name)
	w.refused(fault.NotFound, api.DirectoryResolve, name)
	call(w, api.MirrorAdd, name)
	w.both("node-1", "inc-1", newFakeHolder())
	w.awaitState(name, "mapped", events.Slave)
}

// Garbage in the streams is skipped, and stops no service.
func TestGarbageInStreams(t *testing.T) {
	t.Parallel()
	w, _ := startAll(t, "east")
	for _, subject := range []string{"tidemark.pool.x", "tidemark.directory.x", "tidemark.instance.x", "tidemark.notify.x", "tidemark.ack.x", "tidemark.heartbeat.x.y"} {
		for _, body := range []string{"", "garbage", "\x93\x02\xa3odd\x80", "\xdd\xff\xff\xff\xff"} {
			if err := w.bus.Conn().Publish(subject, []byte(body)); err != nil {
				t.Fatal(err)
			}
		}
	}
	w.publish(events.StreamDirectories, &events.DirectoryCreated{Directory: "a.b>*", Pool: "vms", Path: "../.."})
	w.publish(events.StreamDirectories, &events.DirectoryMapped{Directory: "unknown", Pool: "vms", Epoch: 7})
	w.publish(events.StreamNotifications, &events.AcquireRequested{Operation: "x", Directory: "unknown", Node: "nobody"})
	w.publish(events.StreamPools, &events.PeerAdded{Pool: "nowhere"})
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	call(w, api.DirectoryCreate, dir("vms", "/db"))
	w.awaitState(dir("vms", "/db"), "mapped", events.Master)
	// Everything reads the same garbage again after a restart.
	p := policy.New(policy.Deps{Bus: w.connect(), Node: w.node, Log: w.log, Timeouts: sitetest.Timeouts(t, policy.DefaultTimeouts())})
	w.run("policy", p.Run)
	w.ready("policy", p.Ready())
}

// The log does not answer while a command is made: the command fails in time, and the
// services go on when it is back.
func TestCancelledRequest(t *testing.T) {
	t.Parallel()
	w, _ := startAll(t, "east")
	ctx, cancel := context.WithTimeout(context.Background(), time.Nanosecond)
	defer cancel()
	err := api.PoolCreate.Do(ctx, api.ToSite(w.bus.Conn()), api.Pool{Pool: "vms"})
	if fault.CodeOf(err) != fault.Timeout {
		t.Errorf("got %v", err)
	}
}

// raw returns the messages of the streams that policy and notifier fold, byte for byte.
func (w *world) raw() map[string][][]byte {
	w.t.Helper()
	logs := map[string][][]byte{}
	for _, stream := range []string{events.StreamPools, events.StreamDirectories, events.StreamInstances, events.StreamNotifications} {
		state, err := w.bus.State(context.Background(), stream)
		if err != nil {
			w.t.Fatal(err)
		}
		logs[stream] = [][]byte{}
		err = w.bus.ReadTo(context.Background(), stream, state.First, state.Last, func(m bus.Message) error {
			logs[stream] = append(logs[stream], slices.Clone(m.Data))
			return nil
		})
		if err != nil {
			w.t.Fatal(err)
		}
	}
	return logs
}

// grown returns how many messages each stream has got since, and fails if those before
// are others.
func (w *world) grown(before map[string][][]byte) map[string]int {
	w.t.Helper()
	grown := map[string]int{}
	for stream, now := range w.raw() {
		if len(now) < len(before[stream]) || !slices.EqualFunc(now[:len(before[stream])], before[stream], bytes.Equal) {
			w.t.Fatalf("%s is another log", stream)
		}
		if n := len(now) - len(before[stream]); n > 0 {
			grown[stream] = n
		}
	}
	return grown
}

// Policy and notifier have no state but the log. Restarted during an acquire and a release, they add only the
// outstanding acknowledgements.
func TestRestartAddsNothingToTheLog(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	w := newWorld(t, "east")
	_, stopPolicy := w.startPolicy()
	_, stopNotifier := w.startNotifier()
	h := newFakeHolder()
	w.both("node-1", "inc-1", h)
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	for i := range 5 {
		call(w, api.DirectoryCreate, dir("vms", fmt.Sprintf("/d%d", i)))
		w.awaitState(dir("vms", fmt.Sprintf("/d%d", i)), "mapped", events.Master)
	}
	hang := make(chan struct{})
	h.set(
		func(*events.AcquireRequested) error { <-hang; return nil },
		func(*events.ReleaseRequested) (bool, error) { <-hang; return true, nil },
	)
	asked := len(h.log())
	go func() { _, _ = try(w, api.DirectoryCreate, dir("vms", "/slow")) }()
	go func() { _, _ = try(w, api.MirrorDemote, dir("vms", "/d0")) }()
	w.eventually("an acquire and a release hang", func() bool { return len(h.log()) == asked+2 })
	stopPolicy()
	stopNotifier()
	before := w.raw()

	w.startPolicy()
	w.startNotifier()
	// A request from outside is answered by policy, and a new node is heard by the notifier:
	// both have folded everything, and been at work since.
	call(w, api.DirectoryList, api.PoolFilter{})
	w.both("node-2", "inc-2", newFakeHolder())
	w.eventually("the new node is in the log", func() bool { return w.grown(before)[events.StreamInstances] == 2 })
	if got := w.grown(before); len(got) != 1 {
		t.Errorf("the log has grown by %v", got)
	}
	if got := h.log(); len(got) != asked+2 {
		t.Errorf("asked again: %q", got[asked+2:])
	}
	close(hang)
	w.awaitState(dir("vms", "/slow"), "mapped", events.Master)
	w.awaitState(dir("vms", "/d0"), "mapped", events.Slave)
	// Two answers; and of the demotion a mapping, an acquire and its answer.
	if got := w.grown(before); got[events.StreamDirectories] != 1 || got[events.StreamNotifications] != 4 || len(got) != 3 {
		t.Errorf("in the end the log has grown by %v", got)
	}
}
