package journal

import (
	"bytes"
	"context"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// What is set for a journal counts over what its node was started with, and what is not, or cannot be,
// does not.
func TestKeeping(t *testing.T) {
	t.Parallel()
	node := Deps{Timeouts: DefaultTimeouts(), Settings: DefaultSettings(), JournalBytesMax: 1 << 30, Lag: LagLimits{Age: time.Hour}}
	node.Settings.FlushAge, node.Settings.FlushEntries = time.Second, 7
	for _, c := range []struct {
		name string
		set  events.JournalSettings
		want func(*journalConfig)
	}{
		{"nothing", events.JournalSettings{}, func(*journalConfig) {}},
		{"a limit, and a quarter less to lag", events.JournalSettings{LimitBytes: 4 << 30}, func(config *journalConfig) {
			config.bytesMax, config.lag.Bytes = 4<<30, 3<<30
		}},
		{"a limit that is none", events.JournalSettings{LimitBytes: 1}, func(*journalConfig) {}},
		{"lags", events.JournalSettings{LagBytes: 5, LagAge: time.Minute}, func(config *journalConfig) { config.lag.Bytes, config.lag.Age = 5, time.Minute }},
		{"no bounds of lags", events.JournalSettings{LagBytes: -1, LagAge: -1}, func(config *journalConfig) { config.lag.Bytes, config.lag.Age = 0, 0 }},
		{"group commit", events.JournalSettings{FlushBytes: 9, FlushEntries: 8, FlushAge: time.Millisecond, WritethroughUntilFlush: -1}, func(config *journalConfig) {
			config.group.FlushBytes, config.group.FlushEntries, config.group.FlushAge, config.group.WritethroughUntilFlush = 9, 8, time.Millisecond, false
		}},
		{"nothing is held back", events.JournalSettings{FlushEntries: -1, FlushAge: -1}, func(config *journalConfig) { config.group.FlushEntries, config.group.FlushAge = 0, 0 }},
		{"what a later version may", events.JournalSettings{FlushBytes: 1 << 30, LagBytes: 5}, func(config *journalConfig) { config.lag.Bytes = 5 }},
	} {
		want := journalConfig{group: node.Settings, bytesMax: 1 << 30, lag: LagLimits{Bytes: 3 << 28, Age: time.Hour, grace: node.Timeouts.LagGrace}}
		c.want(&want)
		got := node.withOverride(events.JournalConfigured{JournalSettings: c.set})
		if got.group != want.group || got.bytesMax != want.bytesMax || got.lag != want.lag {
			t.Errorf("%s: %+v, want %+v", c.name, got, want)
		}
	}
}

// What is set for one journal is of no interest to the others of a node.
func TestOnlyTheDirectoryIsWoken(t *testing.T) {
	t.Parallel()
	s := &environment{overrides: newOverrides()}
	_, changed := s.journalConfig("a")
	_, other := s.journalConfig("b")
	s.overrides.evolve(events.JournalConfigured{Directory: "a"})
	select {
	case <-changed:
	default:
		t.Error("the directory does not hear of it")
	}
	select {
	case <-other:
		t.Error("another one does")
	default:
	}
}

// configure sets how the journal of a directory is kept, as policy does, and returns when that is in force.
func configure(t *testing.T, at *sitetest.Site, d *directory, s events.JournalSettings) {
	t.Helper()
	f := &events.JournalConfigured{Directory: d.dir.ID, Pool: d.dir.Name.Pool, JournalSettings: s, At: events.InstantOf(time.Now())}
	if _, err := at.Bus.Publish(t.Context(), events.StreamDirectories, f); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "it is in force", func() bool {
		j := must(t, at, d, api.JournalInfo, api.Nothing{})
		return j.Set != nil && j.Set.At == f.At && !j.Settling
	})
}

// fillJournal writes until the journal of vms/prod/disk0 is full, and returns the write that waits for room.
func fillJournal(t *testing.T, s *Service, d *directory) <-chan error {
	t.Helper()
	dev, data := open(t, s, "vms/prod/disk0"), pattern(1, 1<<20)
	for i := uint64(0); ; i++ {
		done := make(chan error, 1)
		go dev.Write(t.Context(), data, i%32<<20, false, func(err error) { done <- err }) // it returns when there is room
		full := false
		sitetest.Eventually(t, "it is logged, or waits for room", func() bool {
			select {
			case err := <-done:
				wantNil(t, err)
				return true
			default:
				d.mu.Lock()
				defer d.mu.Unlock()
				full = d.full != nil
				return full
			}
		})
		if full {
			return done
		}
	}
}

// A full journal whose limit is raised takes the writes that wait at once. One whose limit is lowered below
// what it holds keeps all of that, opens again, and waits for room.
func TestLimitIsSetWhileWritersWait(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	start := func() (*Service, func()) {
		return with(t, at, func(d *Deps) { d.JournalBytesMax, d.Lag = 64<<20, LagLimits{Bytes: -1} })
	}
	s, stop := start()
	d := acquire(t, s)
	create(t, d, "disk0", 32<<20)
	d.opened.writer.SetFullTimeout(time.Hour) // it is the limit that lets them go on
	begin := d.opened.Applier.Marks().Logged
	register(t, s, d, "east.away", begin)
	waits := fillJournal(t, s, d)
	configure(t, at, d, events.JournalSettings{LimitBytes: 256 << 20})
	wantNil(t, <-waits)
	dev, data := open(t, s, "vms/prod/disk0"), pattern(2, 1<<20)
	for i := range uint64(30) {
		write(t, dev, data, i<<20, false)
	}
	before, err := d.opened.Journal.State(t.Context()) // Size is an estimate, and may count an append twice
	wantNil(t, err)

	configure(t, at, d, events.JournalSettings{LimitBytes: 64 << 20})
	demand := func(what string) {
		t.Helper()
		state, err := d.opened.Journal.State(t.Context())
		if _, limit := d.opened.Journal.Size(); err != nil || state.First != 1 || state.Bytes < before.Bytes || limit != 64<<20 {
			t.Errorf("%s: a limit of %d, from message %d on %d bytes of %d, %v", what, limit, state.First, state.Bytes, before.Bytes, err)
		}
		d.opened.writer.SetFullTimeout(0)
		if err := <-later(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, false); fault.CodeOf(err) != fault.NoSpace {
			t.Errorf("%s: a write beyond the limit: %v", what, err)
		}
	}
	demand("lowered")
	stop()
	s, _ = start()
	d = acquire(t, s)
	demand("opened again")
	if got := read(t, open(t, s, "vms/prod/disk0"), 29<<20, 1<<20); !bytes.Equal(got, data) {
		t.Error("what was written is not there")
	}
	configure(t, at, d, events.JournalSettings{LimitBytes: 256 << 20})
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, true)
}

// Group commit changes while clients write, and their sessions stay.
func TestGroupCommitIsSetLive(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	dev := open(t, s, "vms/prod/disk0")
	data := pattern(1, 4096)
	write(t, dev, data, 0, false)
	held := events.JournalSettings{FlushAge: time.Minute, FlushEntries: 2, WritethroughUntilFlush: -1}
	configure(t, at, d, held)
	sitetest.Eventually(t, "the writer holds messages back", func() bool {
		settings, _, _ := d.opened.writer.Inspect()
		return settings.FlushEntries == 2
	})
	a, b := later(t, dev, data, 4096, false), later(t, dev, data, 8192, false)
	wantNil(t, <-a, <-b)
	if m := messagesOfWrites(t, at, d); len(m) != 3 || m[1] != m[2] {
		t.Errorf("the writes are in messages %v", m)
	}
	a = later(t, dev, data, 0, false)
	configure(t, at, d, events.JournalSettings{}) // as the node was started: nothing is held back
	ctx, cancel := context.WithTimeout(t.Context(), 55*time.Second)
	defer cancel()
	select {
	case err := <-a:
		wantNil(t, err)
	case <-ctx.Done():
		t.Error("a message is held back that nothing more is to wait for")
	}
	wantNil(t, dev.Close(t.Context()))
}

// The journal waits for the replicas of a site that is never disconnected, and for no other, up to its own
// limit; an alarm and the status say so.
func TestSiteIsNeverDisconnected(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := with(t, at, func(d *Deps) { d.JournalBytesMax, d.Timeouts.LagGrace = 96<<20, 100*time.Millisecond })
	d := acquire(t, s)
	recorded := lifecycleEvents(t, at)
	create(t, d, "disk0", 32<<20)
	begin := d.opened.Applier.Marks().Logged
	for _, site := range []string{"west", "north"} {
		_, err := at.Bus.Publish(t.Context(), events.StreamPools, &events.PeerAdded{Pool: "vms", Peer: site + "-uuid", Site: site})
		wantNil(t, err)
		sitetest.Eventually(t, "the peer is known", func() bool { return s.followers.Peers.Has("vms", site+"-uuid") })
		wantNil(t, s.followers.Register(t.Context(), at.Bus, follower(d, site+".n", site+"-uuid", begin)))
	}
	configure(t, at, d, events.JournalSettings{NeverDisconnect: map[string]string{"west-uuid": "west", "gone-uuid": "gone"}})
	if j := must(t, at, d, api.JournalInfo, api.Nothing{}); len(j.Set.NeverDisconnect) != 1 || j.Set.NeverDisconnect[0] != "west" {
		t.Errorf("never disconnected: %v", j.Set.NeverDisconnect)
	}
	waits := fillJournal(t, s, d)
	sitetest.Eventually(t, "the other is disconnected", func() bool { return stateOf(s, d, "north.n") == events.ClientDisconnected })
	sitetest.Eventually(t, "the alarm says that it is not", func() bool {
		for _, n := range recorded(events.Lagging) {
			if n.With == "west.n" && bytes.Contains([]byte(n.Detail), []byte("never disconnected")) {
				return true
			}
		}
		return false
	})
	for _, c := range must(t, at, d, api.JournalStatus, api.Nothing{}).Followers {
		if c.NeverDisconnect != (c.ID == "west.n") {
			t.Errorf("%s is never disconnected: %v", c.ID, c.NeverDisconnect)
		}
	}
	if got := stateOf(s, d, "west.n"); got != events.ClientConnected {
		t.Errorf("it is %q", got)
	}
	// Once it is not named any more it is a client like any other.
	configure(t, at, d, events.JournalSettings{})
	sitetest.Eventually(t, "it is disconnected", func() bool { return stateOf(s, d, "west.n") == events.ClientDisconnected })
	wantNil(t, <-waits)
}

// A journal that was let hold more than its node's limit opens again once it is back to that.
func TestLimitBackToDefault(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	start := func() (*Service, func()) {
		return with(t, at, func(d *Deps) { d.JournalBytesMax, d.Lag = 64<<20, LagLimits{Bytes: -1} })
	}
	s, stop := start()
	d := acquire(t, s)
	create(t, d, "disk0", 32<<20)
	register(t, s, d, "east.away", d.opened.Applier.Marks().Logged)
	configure(t, at, d, events.JournalSettings{LimitBytes: 256 << 20})
	dev := open(t, s, "vms/prod/disk0")
	for i := range uint64(80) {
		write(t, dev, pattern(2, 1<<20), i%32<<20, false)
	}
	stop()
	f := &events.JournalConfigured{Directory: d.dir.ID, Pool: d.dir.Name.Pool, At: events.InstantOf(time.Now())}
	_, err := at.Bus.Publish(t.Context(), events.StreamDirectories, f)
	wantNil(t, err)
	s, _ = start()
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	if _, err = s.Acquire(ctx, asMaster()); err != nil {
		t.Fatal(err)
	}
}
