package journal

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// lifecycleEvents listens to what is noted of directories.
func lifecycleEvents(t *testing.T, at *sitetest.Site) func(events.Lifecycle) []events.LifecycleNoted {
	t.Helper()
	var mu sync.Mutex
	var all []events.LifecycleNoted
	sub, err := at.Bus.Conn().Subscribe("tidemark.lifecycle.>", func(m *nats.Msg) {
		f, err := events.Unmarshal(m.Data)
		if err != nil {
			t.Error(err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		all = append(all, *f.(*events.LifecycleNoted))
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = sub.Unsubscribe() })
	return func(what events.Lifecycle) []events.LifecycleNoted {
		mu.Lock()
		defer mu.Unlock()
		return slices.DeleteFunc(slices.Clone(all), func(n events.LifecycleNoted) bool { return n.What != what })
	}
}

// follower lets a follower in, or lets it say how far it has come.
func follower(d *directory, name, site string, mark events.Mark) events.PositionCommitted {
	return events.PositionCommitted{
		Directory: d.dir.ID, Client: name, Site: site, Mark: mark,
		Role: events.Slave, State: events.ClientConnected, At: events.InstantOf(time.Now()),
	}
}

func register(t *testing.T, s *Service, d *directory, name string, mark events.Mark) {
	t.Helper()
	at := source.Admission{Service: s.shared, Applier: d.opened.Applier}
	if err := at.Register(t.Context(), follower(d, name, s.deps.Node.Site.UUID, mark)); err != nil {
		t.Fatal(err)
	}
}

func stateOf(s *Service, d *directory, name string) events.ClientState {
	for _, f := range s.followers.Of(d.dir.ID) {
		if f.Client == name {
			return f.State
		}
	}
	return ""
}

// A stalled follower makes the journal retain entries until it lags too far. An alarm comes first, then it is
// disconnected and named in heads, and the journal is trimmed. A follower that keeps up is not affected. The stalled
// one stays disconnected whatever it reports, also after a restart of the owner.
func TestLaggyFollowerIsDisconnected(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.LagGrace = 300 * time.Millisecond })
	s := New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log, Timeouts: sitetest.Timeouts(t, DefaultTimeouts()), JournalBytesMax: 96 << 20})
	stop := sitetest.Run(t, s.Run)
	<-s.Ready()
	d := acquire(t, s)
	recorded := lifecycleEvents(t, at)
	create(t, d, "disk0", 64<<20)
	begin := d.opened.Applier.Marks().Logged
	register(t, s, d, "east.slow", begin)
	awaitHead := headsNaming(t, at, d, "east.slow")
	dev := open(t, s, "vms/prod/disk0")
	data := pattern(1, 1<<20)
	for i := range uint64(160) { // more than the journal holds: the writer is never refused
		write(t, dev, data, i%60<<20, false)
		register(t, s, d, "east.fast", d.opened.Applier.Marks().Logged)
		if i == 30 && stateOf(s, d, "east.slow") != events.ClientConnected {
			t.Fatal("disconnected long before the limit")
		}
	}
	sitetest.Eventually(t, "disconnected", func() bool { return stateOf(s, d, "east.slow") == events.ClientDisconnected })
	if got := stateOf(s, d, "east.fast"); got != events.ClientConnected {
		t.Errorf("the other client is %q", got)
	}
	sitetest.Eventually(t, "both are noted", func() bool {
		return len(recorded(events.Lagging)) > 0 && len(recorded(events.Disconnected)) > 0
	})
	alarms, ends := recorded(events.Lagging), recorded(events.Disconnected)
	if len(alarms) != 1 || len(ends) != 1 || !strings.HasPrefix(alarms[0].Detail, "east.slow lags by ") || ends[0].Mark != begin {
		t.Errorf("alarms %+v, ends %+v", alarms, ends)
	}
	sitetest.Eventually(t, "trimmed past the client", func() bool {
		begins, err := d.opened.Applier.LogStart(t.Context())
		return err == nil && begins > begin.Position
	})
	awaitHead()
	// It does not know yet, and goes on.
	if _, err := at.Bus.Publish(t.Context(), events.StreamPositions, ptr(follower(d, "east.slow", at.Node.Site.UUID, begin))); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the stream says again what was decided", func() bool {
		m, err := at.Bus.Last(t.Context(), events.StreamPositions, events.PositionSubject(d.dir.ID, "east.slow"))
		return err == nil && bytes.Contains(m.Data, []byte("disconnected"))
	})
	stop()
	s, _ = start(t, at)
	d = acquire(t, s)
	if got := stateOf(s, d, "east.slow"); got != events.ClientDisconnected {
		t.Errorf("after a restart it is %q", got)
	}
	// Once it is admitted again, the journal waits for it again.
	register(t, s, d, "east.slow", d.opened.Applier.Marks().Committed)
	if got := stateOf(s, d, "east.slow"); got != events.ClientConnected {
		t.Errorf("let in again it is %q", got)
	}
}

func ptr[T any](v T) *T { return &v }

// headsNaming listens to a directory's heads, and returns what waits for one that names a follower as disconnected.
// Copies at the same site are sent a head only when it is news.
func headsNaming(t *testing.T, at *sitetest.Site, d *directory, name string) (await func()) {
	t.Helper()
	var named atomic.Bool
	_, err := at.Bus.Conn().Subscribe(events.HeadSubject(d.dir.ID), func(m *nats.Msg) {
		f, _ := events.Unmarshal(m.Data)
		if head, ok := f.(*events.HeadAdvanced); ok && slices.Equal(head.Disconnected, []string{name}) {
			named.Store(true)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return func() { sitetest.Eventually(t, "a head names "+name, named.Load) }
}

// A follower that stood at the head for long is not late the moment that something comes. What
// was counted of one that leaves it lying is kept: the next owner goes on from there.
func TestAbsenceIsKept(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	begin := d.opened.Applier.Marks().Logged
	register(t, s, d, "east.away", begin)
	register(t, s, d, "east.new", begin)
	now := time.Now()
	looking := func() func() time.Duration {
		care := newLagMonitor(d.opened)
		care.now = func() time.Time { return now }
		return func() time.Duration {
			t.Helper()
			now = now.Add(idleGapMax)
			f := s.followers.Others(d.dir.ID)[0]
			lag, err := care.measureLag(t.Context(), f)
			if err != nil || lag.trimmed || f.Client != "east.away" {
				t.Fatal(f.Client, lag.trimmed, err)
			}
			return lag.idle
		}
	}
	idle := looking()
	for range 1000 {
		if got := idle(); got != 0 {
			t.Fatalf("with nothing to commit it is idle for %v", got)
		}
	}
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 512), 0, true)
	const hours = 3
	for range hours * int(time.Hour/idleGapMax) {
		idle()
	}
	next := looking()() // of the next opening
	if next < (hours-1)*time.Hour || next > hours*time.Hour {
		t.Errorf("after %d hours %v are kept", hours, next)
	}
	m, err := at.Bus.Last(t.Context(), events.StreamPositions, events.PositionSubject(d.dir.ID, "east.away"))
	if err != nil {
		t.Fatal(err)
	}
	if f, err := events.Unmarshal(m.Data); err != nil || f.(*events.PositionCommitted).Mark != begin || f.(*events.PositionCommitted).State != events.ClientConnected {
		t.Errorf("%v: POSITIONS has %+v", err, f)
	}
}

// Commands disconnect and unregister the followers of a journal, and refuse unknown ones.
func TestDisconnectAndUnregister(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	disconnect := func(name string) ([]string, fault.Code) {
		done, err := s.followers.Disconnect(t.Context(), at.Bus, d.dir.ID, name)
		var names []string
		for _, f := range done {
			names = append(names, f.Client)
		}
		return names, fault.CodeOf(err)
	}
	if names, code := disconnect(""); len(names) != 0 || code != fault.NotFound {
		t.Errorf("nobody: %v, %q", names, code)
	}
	mark := d.opened.Applier.Marks().Logged
	for _, name := range []string{"east.a", "east.b", "east.c"} {
		register(t, s, d, name, mark)
	}
	for _, c := range []struct {
		name  string
		names []string
		code  fault.Code
	}{
		{"east.x", nil, fault.NotFound},
		{s.followers.Self(), nil, fault.Usage},
		{"east.b", []string{"east.b"}, ""},
		{"east.b", nil, ""}, // again
		{"", []string{"east.a", "east.c"}, ""},
	} {
		if names, code := disconnect(c.name); !slices.Equal(names, c.names) || code != c.code {
			t.Errorf("disconnect %q: %v, %q", c.name, names, code)
		}
	}
	if got := s.followers.Disconnected(d.dir.ID); !slices.Equal(got, []string{"east.a", "east.b", "east.c"}) {
		t.Errorf("disconnected: %v", got)
	}
	if err := s.followers.Unregister(t.Context(), at.Bus, d.dir.ID, "east.a"); err != nil || stateOf(s, d, "east.a") != "" {
		t.Errorf("unregister: %v", err)
	}
	for _, name := range []string{"east.a", "east.x"} {
		if err := s.followers.Unregister(t.Context(), at.Bus, d.dir.ID, name); fault.CodeOf(err) != fault.NotFound {
			t.Errorf("unregister %s, who is none: %v", name, err)
		}
	}
	if _, code := disconnect("east.a"); code != fault.NotFound {
		t.Errorf("disconnect of who is none any more: %q", code)
	}
	register(t, s, d, "east.a", mark)
	if got := stateOf(s, d, "east.a"); got != events.ClientConnected {
		t.Errorf("registered again: %q", got)
	}
}

// A follower of a site that is no peer any more is removed.
func TestStrangersAreRemoved(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := start(t, at)
	d := acquire(t, s)
	peer := &events.PeerAdded{Pool: "vms", Peer: "west-uuid"}
	if _, err := at.Bus.Publish(t.Context(), events.StreamPools, peer); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the peer is known", func() bool { return s.followers.Peers.Has("vms", "west-uuid") })
	if err := s.followers.Register(t.Context(), at.Bus, follower(d, "west.n", "west-uuid", d.opened.Applier.Marks().Logged)); err != nil {
		t.Fatal(err)
	}
	care := newLagMonitor(d.opened)
	if err := care.check(t.Context()); err != nil || stateOf(s, d, "west.n") != events.ClientConnected {
		t.Fatalf("a peer's client is %q, %v", stateOf(s, d, "west.n"), err)
	}
	if _, err := at.Bus.Publish(t.Context(), events.StreamPools, &events.PeerRemoved{Pool: "vms", Peer: "west-uuid"}); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "its client is removed", func() bool { return stateOf(s, d, "west.n") == "" })
}

// A journal that lost what it had acknowledged is noted, and said with positions.
func TestLostTailIsNoted(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 1<<20)
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 512), 0, true)
	name := d.opened.Journal.Name()
	stop()
	lost := d.opened.Applier.Marks().Committed.Position
	if err := at.Bus.RemoveLog(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	recorded := lifecycleEvents(t, at)
	s, _ = start(t, at)
	s.start(&events.AcquireRequested{Directory: d.dir.ID, Role: events.Master, Epoch: 1, Pool: "vms", Path: "/prod"})
	sitetest.Eventually(t, "noted", func() bool { return len(recorded(events.LostTail)) > 0 })
	got := recorded(events.LostTail)[0]
	for _, part := range []string{lost.String(), "is empty", "journal reset --keep east vms/prod"} {
		if !strings.Contains(got.Detail, part) {
			t.Errorf("%q is not said: %s", part, got.Detail)
		}
	}
}

// What was lost can be given up: the directory goes on from its last checkpoint, in a tag
// that was never given out, and waits for no follower.
func TestLostTailIsGivenUp(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 1<<20)
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, true)
	stop()
	name, tag := d.opened.Journal.Name(), d.opened.claim.Load().Tag
	if err := at.Bus.RemoveLog(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	for _, lost := range []bool{true, false} { // a journal that was reset is an ordinary one
		s, stop = start(t, at)
		d = s.start(&events.AcquireRequested{Directory: d.dir.ID, Role: events.Master, Epoch: 1, Pool: "vms", Path: "/prod"})
		sitetest.Eventually(t, "reset or open", func() bool {
			if state, _ := d.stateAndError(); state == Ready {
				return true
			}
			_, err := call(t, at, d, api.JournalReset, api.Nothing{})
			return err == nil
		})
		sitetest.Eventually(t, "open again", func() bool { state, _ := d.stateAndError(); return state == Ready })
		if now := d.opened.claim.Load(); now.Tag <= tag || (now.Reason == events.TagLost) != lost {
			t.Errorf("tag %d (%s) was given out after %d", now.Tag, now.Reason, tag)
		} else {
			tag = now.Tag
		}
		dev := open(t, s, "vms/prod/disk0")
		if got := read(t, dev, 0, 4096); !bytes.Equal(got, pattern(1, 4096)) {
			t.Error("what was checkpointed is not there")
		}
		write(t, dev, pattern(2, 4096), 4096, true)
		stop()
	}
}

// A node that dies after it gave up a lost tail still logs the loss when it next opens or demotes the directory. That
// is how its images are distinguished from those of other copies.
func TestLostTailIsGivenUpBeforeAKill(t *testing.T) {
	t.Parallel()
	for _, demote := range []bool{false, true} {
		at := sitetest.Start(t, "east")
		s, stop := start(t, at)
		d := acquire(t, s)
		create(t, d, "disk0", 1<<20)
		stop()
		if err := at.Bus.RemoveLog(t.Context(), d.opened.Journal.Name()); err != nil {
			t.Fatal(err)
		}
		s, stop = start(t, at)
		again := &events.AcquireRequested{Directory: d.dir.ID, Role: events.Master, Epoch: 1, Pool: "vms", Path: "/prod"}
		if _, err := newDirectory(s, again).giveUpJournal(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		if demote {
			if _, err := newDirectory(s, again).demote(t.Context()); err != nil {
				t.Fatal(err)
			}
		} else if _, err := s.Acquire(t.Context(), again); err != nil {
			t.Fatal(err)
		}
		stop()
		r, err := store.Open(vfs.OS(), at.Node.ReplicaDir(d.dir.ID))
		if err != nil {
			t.Fatal(err)
		}
		tags := r.Tags()
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		if len(tags) < 2 || tags[1].Reason != events.TagLost {
			t.Errorf("demoted %v: the tags are %+v", demote, tags)
		}
	}
}

const day = 24 * time.Hour

func TestLagLimits(t *testing.T) {
	const week = 7 * day
	for _, c := range []struct {
		said    LagLimits
		journal int64
		want    LagLimits
	}{
		{LagLimits{}, 4 << 30, LagLimits{Bytes: 3 << 30, Age: week}},
		{LagLimits{}, 0, LagLimits{Age: week}}, // a journal without a bound
		{LagLimits{Bytes: 5, Age: time.Hour}, 4 << 30, LagLimits{Bytes: 5, Age: time.Hour}},
		{LagLimits{Bytes: 5}, 0, LagLimits{Bytes: 5, Age: week}},
		{LagLimits{Bytes: -1, Age: -1}, 4 << 30, LagLimits{}},
	} {
		if got := c.said.For(c.journal); got != c.want {
			t.Errorf("%+v of a journal of %d: %+v, want %+v", c.said, c.journal, got, c.want)
		}
	}
}

// A follower is disconnected when it lags by too many bytes or for too long, with an alarm before.
func TestLagDecision(t *testing.T) {
	limits := LagLimits{Bytes: 1000, Age: 7 * day, grace: time.Minute}
	out := events.PositionCommitted{State: events.ClientDisconnected}
	for _, c := range []struct {
		name     string
		limits   LagLimits
		follower followerLag
		alarmed  bool
		want     lagAction
		why      string
	}{
		{"level", limits, followerLag{}, false, lagUnchanged, ""},
		{"half of the bytes", limits, followerLag{bytes: 500}, false, lagUnchanged, ""},
		{"more than half", limits, followerLag{bytes: 501}, false, lagAlarm, "stops waiting for it, and it has to be synced again"},
		{"an alarm was given", limits, followerLag{bytes: 501}, true, lagUnchanged, ""},
		{"all of the bytes", limits, followerLag{bytes: 1000}, true, lagUnchanged, ""},
		{"more, in a burst", limits, followerLag{bytes: 1001, over: time.Minute - 1}, true, lagUnchanged, ""},
		{"much more, in a burst", limits, followerLag{bytes: 5000}, false, lagAlarm, "stops waiting for it"},
		{"more", limits, followerLag{bytes: 1001, over: time.Minute}, true, lagDisconnect, "has to be synced again"},
		{"more, and no alarm was given", limits, followerLag{bytes: 5000, over: time.Hour}, false, lagAlarm, "stops waiting for it"},
		{"more just now, and away", limits, followerLag{bytes: 1001, idle: time.Minute}, true, lagDisconnect, "has to be synced again"},
		{"more just now, and silent", limits, followerLag{bytes: 1001, idle: time.Minute - 1}, true, lagUnchanged, ""},
		{"a little better", limits, followerLag{bytes: 251}, true, lagUnchanged, ""},
		{"well again", limits, followerLag{bytes: 250}, true, lagClear, ""},
		{"half of the age", limits, followerLag{idle: 7 * day / 2}, false, lagUnchanged, ""},
		{"over it", limits, followerLag{idle: 4 * day}, false, lagAlarm, "has committed nothing for 96h"},
		{"well by bytes, not by age", limits, followerLag{bytes: 1, idle: 2 * day}, true, lagUnchanged, ""},
		{"over the age", limits, followerLag{idle: 7*day + 1}, true, lagDisconnect, "has committed nothing for 168h"},
		{"no limit of bytes", LagLimits{Age: day}, followerLag{bytes: 1 << 60}, false, lagUnchanged, ""},
		{"no limit of age", LagLimits{Bytes: 1}, followerLag{idle: 1 << 60}, false, lagUnchanged, ""},
		{"what it needs is gone", LagLimits{}, followerLag{trimmed: true}, false, lagDisconnect, "does not reach back"},
		{"it may be on its way", limits, followerLag{bytes: 5000, over: time.Hour, idle: 8 * day, inGrace: true}, true, lagUnchanged, ""},
		{"it may, but in vain", limits, followerLag{trimmed: true, inGrace: true}, true, lagDisconnect, "does not reach back"},
		{"never disconnected, behind", limits, followerLag{bytes: 5000, neverDisconnect: true}, false, lagAlarm, "is never disconnected: once the journal is full, writers wait"},
		{"never disconnected, far behind", limits, followerLag{bytes: 5000, over: time.Hour, idle: 8 * day, neverDisconnect: true}, true, lagUnchanged, ""},
		{"never disconnected, away", limits, followerLag{idle: 4 * day, neverDisconnect: true}, false, lagAlarm, "for 96h0m0s; it is never disconnected"},
		{"never disconnected, in vain", limits, followerLag{trimmed: true, neverDisconnect: true}, true, lagDisconnect, "does not reach back"},
		{"disconnected", limits, followerLag{PositionCommitted: out, bytes: 5000, trimmed: true}, true, lagUnchanged, ""},
	} {
		turn, why := c.limits.decide(c.follower, c.alarmed)
		if turn != c.want || !strings.Contains(why, c.why) || (why == "") != (c.why == "") {
			t.Errorf("%s: turn %d, %q", c.name, turn, why)
		}
	}
}

// A journal grows beyond its bound for a follower that seems to be away, and not for one that
// is slow, as long as it is going to be decided whether it is waited for.
func TestJournalIsStretched(t *testing.T) {
	limits := LagLimits{Bytes: 1000, Age: 7 * day, grace: time.Minute}
	for _, c := range []struct {
		name     string
		limits   LagLimits
		follower followerLag
		want     bool
	}{
		{"away", limits, followerLag{bytes: 1001, idle: stretchDelay}, true},
		{"slow", limits, followerLag{bytes: 1001, over: time.Hour, idle: stretchDelay - 1}, false},
		{"away, and the journal is not full", limits, followerLag{bytes: 1000, idle: time.Hour}, false},
		{"waited for without end", LagLimits{Age: day}, followerLag{bytes: 1 << 60, idle: time.Hour}, false},
		{"never disconnected", limits, followerLag{bytes: 5000, idle: time.Hour, neverDisconnect: true}, false},
		{"not waited for", limits, followerLag{State: events.ClientDisconnected, bytes: 5000, idle: time.Hour}, false},
	} {
		if got := c.limits.stretches(c.follower); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

// What a follower is charged with is time in which it could have committed something, and in
// which this node looked: neither what its own clock says, nor a holiday, nor a clock that is
// set right.
func TestAbsence(t *testing.T) {
	const look = 10 * time.Second
	start := time.Now()
	said := events.PositionCommitted{Mark: events.Mark{Position: events.At(1, 7)}, At: events.InstantOf(start.Add(-300 * day))}
	again := said
	again.At++
	kept := said
	kept.Idle = 2 * day
	for _, c := range []struct {
		name  string
		first events.PositionCommitted
		then  events.PositionCommitted
		lacks bool
		gap   time.Duration
		looks int
		want  time.Duration
	}{
		{"seen for the first time", said, said, true, look, 0, 0},
		{"away", said, said, true, look, 360, time.Hour},
		{"away, and looked at often", said, said, true, look / 100, 36000, time.Hour},
		{"it has all", said, said, false, look, 360, 0},
		{"nobody looked for a month", said, said, true, 30 * day, 1, idleGapMax},
		{"an earlier owner has counted", kept, kept, true, look, 360, 2*day + time.Hour},
		{"that is kept now", said, kept, true, look, 360, time.Hour},
		{"it says something", kept, again, true, look, 1, 0},
	} {
		var a idleClock
		now := start
		a.count(c.first, c.lacks, now)
		for range c.looks {
			now = now.Add(c.gap)
			a.count(c.then, c.lacks, now)
		}
		if a.counted != c.want {
			t.Errorf("%s: %s, want %s", c.name, a.counted, c.want)
		}
	}
}

func TestWhenAFollowerMayReturn(t *testing.T) {
	for _, c := range []struct {
		name                 string
		open                 time.Duration
		written, held, bound uint64
		want                 bool
	}{
		{"just opened", time.Second, 0, 95, 100, true},
		{"full, and nobody writes", time.Second, 0, 100, 100, true},
		{"written as much as is free", time.Minute, 10, 90, 100, true},
		{"more: it would be full soon", time.Minute, 11, 90, 100, false},
		{"beyond the bound", time.Minute, 1, 120, 100, false},
		{"no bound", time.Minute, 1 << 60, 1 << 60, 0, true},
		{"long ago", returnGrace, 0, 0, 0, false},
	} {
		if got := inReconnectGrace(c.open, c.written, c.held, c.bound); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

// A former primary is awaited until a node of its site follows, whichever that is; one whose site may not
// follow, or is no peer, never.
func TestFormerPrimaryIsAwaited(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	for site, direction := range map[string]events.Direction{"west": events.ReceiveAndSend, "north": events.ReceiveOnly} {
		wantNil(t, s.followers.Peers.Evolve(0, &events.PeerAdded{Pool: d.dir.Name.Pool, Peer: site + "-uuid", Site: site, Direction: direction}))
	}
	mark := d.opened.Applier.Marks().Logged
	for _, site := range []string{"west-uuid", "north-uuid", "unknown", at.Node.Site.UUID} {
		last := &events.TagClaimed{Site: site, Node: "n1"}
		wantNil(t, s.followers.RetainForFormerPrimary(t.Context(), at.Bus, d.dir.ID, d.dir.Name.Pool, last, mark))
	}
	want := func(names ...string) {
		t.Helper()
		var got []string
		for _, f := range s.followers.Others(d.dir.ID) {
			got = append(got, f.Client)
		}
		if !slices.Equal(got, names) {
			t.Fatalf("clients %v, want %v", got, names)
		}
	}
	want("west.n1")
	gate := source.Admission{Service: s.shared, Applier: d.opened.Applier}
	wantNil(t, gate.Register(t.Context(), follower(d, "west.n2", "west-uuid", mark)))
	want("west.n2")
	wantNil(t, gate.Register(t.Context(), follower(d, "west.n3", "west-uuid", mark))) // both follow
	want("west.n2", "west.n3")
}

// A former primary that was away for longer than a follower may be still follows when it is back, as long as
// the journal has what it needs.
func TestFormerPrimaryReturnsBeyondTheLimits(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	wantNil(t, s.followers.Peers.Evolve(0, &events.MirrorEnabled{Pool: d.dir.Name.Pool}))
	wantNil(t, s.followers.Peers.Evolve(0, &events.PeerAdded{Pool: d.dir.Name.Pool, Peer: "west-uuid", Site: "west"}))
	mark := d.opened.Applier.Marks().Logged
	last := &events.TagClaimed{Site: "west-uuid", Node: "n1"}
	wantNil(t, s.followers.RetainForFormerPrimary(t.Context(), at.Bus, d.dir.ID, d.dir.Name.Pool, last, mark))
	for _, f := range s.followers.Others(d.dir.ID) {
		wantNil(t, newLagMonitor(d.opened).act(t.Context(), f, lagDisconnect, "it was away"))
	}
	if left := s.followers.Others(d.dir.ID); len(left) > 0 {
		t.Errorf("the journal still waits for %v", left)
	}
	begun, err := source.SyncBegin.Call(t.Context(), api.AsFollower(api.ToHost(at.Bus.Conn(), d.dir.ID), events.RevisionNewest),
		api.SyncBeginRequest{Follower: "west.n1", Site: "west-uuid", Mark: mark})
	wantNil(t, err)
	if begun.Disconnected {
		t.Error("it is not let in")
	}
}
