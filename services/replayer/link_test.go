package replayer

import (
	"context"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/harness/faultlink"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/services/replayer/internal/follow"
)

// resumeMax is how soon after the return of a link replay goes on.
const resumeMax = 2 * time.Second

// linked is a pair whose follower reaches its owner over a link, while a writer goes on.
type linked struct {
	east, west *party
	link       *sitetest.Link
	stop       func() // of the writer
}

func newLinked(t *testing.T) *linked {
	east, west := newPair(t)
	l := &linked{east, west, sitetest.NewLink(t, east.at.Server.URL()), nil}
	addPeer(t, west.at, east.at.Node.Site, l.link.URL)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 16 << 20})
	east.write("disk0", []byte("before"), 5<<20)
	return l
}

// keepWriting writes small blocks until stopped.
func (l *linked) keepWriting(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var writing sync.WaitGroup
	dev := l.east.open("vms/prod/disk0")
	writing.Go(func() {
		random := rand.New(rand.NewPCG(7, 7))
		for ctx.Err() == nil {
			data := make([]byte, 4096)
			for i := range data {
				data[i] = byte(random.Uint32())
			}
			done := make(chan error, 1)
			dev.Write(context.Background(), data, uint64(random.IntN(4096))*4096, false, func(err error) { done <- err })
			if err := <-done; err != nil {
				t.Errorf("write: %v", err)
				return
			}
			select {
			case <-time.After(2 * time.Millisecond):
			case <-ctx.Done():
			}
		}
	})
	l.stop = sync.OnceFunc(func() {
		cancel()
		writing.Wait()
		_ = dev.Close(context.Background())
	})
	t.Cleanup(l.stop)
}

// resumes waits until west has applied more than it has now, and returns when the link was back.
func (l *linked) resumes(t *testing.T, heal func()) (began time.Time) {
	t.Helper()
	f := l.west.follower.followers.Get(westID)
	had := f.Status.Marks().Applied.Position
	heal()
	began = time.Now()
	sitetest.Eventually(t, "west goes on", func() bool { return f.Status.Marks().Applied.Position > had })
	return began
}

func (l *linked) mustResume(t *testing.T, heal func()) {
	t.Helper()
	began := l.resumes(t, heal)
	sitetest.Prompt(t, "replay goes on after the link is back", began, resumeMax)
}

// Whatever the link does while east goes on being written, west goes on soon after it is
// back, and holds what east holds.
//
// Replay resumes soon after the link returns and ends equal. What was applied is not sent again.
func TestReplayGoesOnSoonAfterTheLinkIsBack(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for _, c := range []struct {
		name  string
		delay time.Duration // one way
		fail  func(*sitetest.Link)
		down  []time.Duration
	}{
		{"cut", 0, (*sitetest.Link).Cut, []time.Duration{300 * time.Millisecond, 4 * time.Second}},
		{"black hole", 0, (*sitetest.Link).BlackHole, []time.Duration{4 * time.Second, 7 * time.Second}},
		{"cut, a round trip of 200 ms", 100 * time.Millisecond, (*sitetest.Link).Cut, []time.Duration{time.Second, 4 * time.Second}},
		{"black hole, a round trip of 200 ms", 100 * time.Millisecond, (*sitetest.Link).BlackHole, []time.Duration{4 * time.Second}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			l := newLinked(t)
			l.link.Slow(c.delay, 0)
			l.west.follow()
			l.west.sameAs(l.east) // the first sync is over
			l.keepWriting(t)
			l.resumes(t, func() {})
			for _, down := range c.down {
				c.fail(l.link)
				<-time.After(down)
				l.mustResume(t, l.link.Heal)
			}
			l.stop()
			l.west.sameAs(l.east)
		})
	}
}

// The message that was kept last is no longer where it was: the source has cut its journal just
// there, or has another one, shorter or not. That is noticed, and following goes on.
func TestJournalMovesWhileTheLinkIsDown(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(*origin){
		"cut just there": func(o *origin) {
			if err := o.log.Trim(t.Context(), o.seq+1); err != nil {
				t.Fatal(err)
			}
		},
		"begun anew": func(o *origin) { o.recreateJournal(); o.serve() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOrigin(t)
			o.create("disk0", 4<<20)
			o.random(20)
			o.settle()
			s, _, _ := west(t, sitetest.Folder(t), o)
			sitetest.Eventually(t, "west is level", s.level(o.mark()))
			o.random(5) // which west keeps where it can look for it
			o.settle()
			sitetest.Eventually(t, "west is level", s.level(o.mark()))
			move(o)
			s.followers.Get(westID).Selector.Last().Link.Bulk.Close()
			sitetest.Eventually(t, "the source is followed anew", func() bool { return s.followers.Get(westID).Selector.Last().Ended.Err() == nil })
			o.random(20)
			o.settle()
			sitetest.Eventually(t, "west follows", s.level(o.mark()))
			if status := s.followers.Get(westID).Status.Describe(); status.Split != nil || status.State == string(follow.SplitBrain) {
				t.Errorf("%+v", status)
			}
		})
	}
}

// A link that fails repeatedly leaks no waiting goroutine.
func TestReplayGoesOnAfterALinkThatFlaps(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := newLinked(t)
	l.west.follow()
	l.west.sameAs(l.east)
	l.keepWriting(t)
	random := rand.New(rand.NewPCG(3, 9))
	for i := range tier.Rounds(20) {
		fail := l.link.Cut
		if i%3 == 0 {
			fail = l.link.BlackHole
		}
		fail()
		<-time.After(time.Duration(random.IntN(400)) * time.Millisecond)
		l.link.Heal()
		<-time.After(time.Duration(random.IntN(600)) * time.Millisecond)
	}
	l.link.Cut()
	<-time.After(300 * time.Millisecond) // what had come is applied
	l.mustResume(t, l.link.Heal)
	l.stop()
	l.west.sameAs(l.east)
}

// A slow link is none that is dead: a first sync and a backlog over it take their time, and
// the heads come meanwhile.
func TestSlowLinkIsNotTakenForADeadOne(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	l := newLinked(t)
	l.link.Slow(100*time.Millisecond, 1250<<10) // 10 Mbit/s, a round trip of 200 ms
	l.east.write("disk0", noise(6<<20), 8<<20)
	began := time.Now()
	l.west.follow()
	f := l.west.follower.followers.Get(westID)
	sitetest.Eventually(t, "the first sync is over", func() bool {
		own := f.Status.Copy()
		return own != nil && own.Consistent() && own.Store.Applied() != (events.Mark{})
	})
	t.Logf("first sync of 6 MiB: %s", time.Since(began).Round(time.Millisecond))
	first := f.Selector.Last()
	l.keepWriting(t)
	l.east.write("disk0", noise(6<<20), 0) // the backlog of a few seconds
	want := must(l.east, api.DirectoryStatus, api.Nothing{}).Position.Position
	sitetest.Eventually(t, "west has caught up", func() bool { return f.Status.Marks().Applied.Position >= want })
	if got := f.Selector.Last(); got != first {
		t.Error("the source was dialled anew")
	}
	l.stop()
	l.west.sameAs(l.east)
}

func noise(size int) []byte {
	data := make([]byte, size)
	random := rand.NewChaCha8([32]byte{5})
	_, _ = random.Read(data) // never fails
	return data
}

// gatherTurns gathers what a site's listeners are told of a directory.
func gatherTurns(t *testing.T, p *party) func(events.Lifecycle) int {
	t.Helper()
	var mu sync.Mutex
	told := map[events.Lifecycle]int{}
	ctx, cancel := context.WithCancel(context.Background())
	var listening sync.WaitGroup
	listening.Go(func() {
		_ = p.at.Bus.FollowFacts(ctx, events.StreamLifecycle, func() {}, func(_ uint64, fact events.Fact) error {
			mu.Lock()
			defer mu.Unlock()
			if noted, ok := fact.(*events.LifecycleNoted); ok {
				told[noted.What]++
			}
			return nil
		})
	})
	t.Cleanup(func() { cancel(); listening.Wait() })
	return func(what events.Lifecycle) int {
		mu.Lock()
		defer mu.Unlock()
		return told[what]
	}
}

// A link that is dead is an alarm although nothing is written; when it is back the alarm is taken
// back. The copy keeps what it has meanwhile.
func TestLagGrowsWhileTheLinkIsDead(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.Stall = 2 * time.Second })
	l := newLinked(t)
	told := gatherTurns(t, l.west)
	if _, err := l.west.at.Bus.Publish(t.Context(), events.StreamDirectories,
		&events.DirectoryConfigured{Directory: westID, Pool: "vms", TargetRPO: 4 * time.Second}); err != nil {
		t.Fatal(err)
	}
	l.west.follow()
	l.west.sameAs(l.east)
	lag := func() api.Lag { return must(l.west, api.DirectoryStatus, api.Nothing{}).Lag }
	idle := time.Now()
	for time.Since(idle) < 5*time.Second { // an idle image never lags
		if got := lag(); got.SilentFor == 0 && got != (api.Lag{}) { // a busy machine may hear nothing for a while
			t.Fatalf("idle and level, and the lag is %+v", got)
		}
		<-time.After(100 * time.Millisecond)
	}
	l.link.BlackHole()
	var last float64
	sitetest.Eventually(t, "the lag grows", func() bool {
		got := lag().Seconds
		if got < last {
			t.Fatalf("the lag sinks from %g to %g s while the link is dead", last, got)
		}
		last = got
		return got > 6
	})
	sitetest.Eventually(t, "the alarms are raised", func() bool {
		return told(events.RPOExceeded) > told(events.RPORestored) && told(events.Stalled) > told(events.Resumed)
	})
	l.west.read("vms/prod/disk0")
	l.link.Heal()
	sitetest.Eventually(t, "the alarms are taken back", func() bool {
		return told(events.RPORestored) == told(events.RPOExceeded) && told(events.Resumed) == told(events.Stalled)
	})
	sitetest.Eventually(t, "nothing is behind", func() bool { return lag() == (api.Lag{}) })
}

// A write that is long on its way over a slow link is no standstill, although none of its messages is applied before
// the last has arrived. Status says how fast the copy catches up, and for how long.
func TestSlowLinkIsNoStandstill(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	east, west := newPair(t)
	line, err := faultlink.Listen(strings.TrimPrefix(east.at.Server.URL(), "nats://"), faultlink.Speed{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(line.Close)
	addPeer(t, west.at, east.at.Node.Site, line.URL())
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 16 << 20})
	west.follow()
	west.sameAs(east)
	const rate = 400 * faultlink.Kbit
	line.SetSpeed(faultlink.Speed{Rate: rate})
	for range 4 { // 42 s each, the first message within 11: it lags far for as long as the test may take
		east.write("disk0", noise(2<<20), 8<<20)
	}
	// The rate is that of the last seconds, in which a busy machine may have held up the link.
	for began, right := time.Now(), 0; ; <-time.After(time.Second) {
		status := must(west, api.DirectoryStatus, api.Nothing{})
		lag, after := status.Lag, time.Since(began)
		if status.State != string(follow.Replaying) {
			t.Fatalf("after %s it is %s: %s", after, status.State, status.Error)
		}
		if right++; lag.Rate < rate/2 || lag.Rate > 2*rate || lag.Left == 0 {
			right = 0
		}
		if after > DefaultTimeouts().Stall+15*time.Second && right >= 3 {
			break
		}
		if after > sitetest.WaitTimeout {
			t.Fatalf("it catches up with %.0f bytes per second, in %.0f s; the link carries %d", lag.Rate, lag.Left, rate)
		}
	}
	line.SetSpeed(faultlink.Speed{})
	west.sameAs(east)
}

// What comes is no progress of a copy that applies nothing of what it has.
func TestStandstillWhileMoreComes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.Stall = 2 * time.Second })
	east, west := levelPair(t)
	f := west.follower.followers.Get(westID)
	_, release := f.Status.Copy().Store.PauseApply()
	defer release()
	sitetest.Eventually(t, "west is stalled", func() bool {
		east.write("disk0", []byte("more"), 1<<20)
		<-time.After(100 * time.Millisecond)
		return f.Status.Stalled()
	})
}
