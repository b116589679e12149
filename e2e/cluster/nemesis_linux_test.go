//go:build medium || long

package cluster_test

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"tidemark/e2e/harness"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

const (
	nemesisDirectory = "vms/db"
	nemesisRegisters = nemesisDirectory + "/registers"
	nemesisStamped   = nemesisDirectory + "/stamped"
	// nemesisAccesses are answered between two steps of a round.
	nemesisAccesses = 60
	nemesisPace     = 5 * time.Millisecond
)

// TestNemesis has clients at all three nodes write, flush and read wherever an image is writable, while one fault
// after the other strikes. After each the history of the registers must be linearizable, which shows a stale read
// or a second writer, and every copy must hold every acknowledged write.
func TestNemesis(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	c, machines := harness.NewMachines(t)
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage(nemesisRegisters, "2MiB", "--object-size", "1MiB")
	c.Nodes[0].CreateImage(nemesisStamped, "16MiB")
	c.KeepThrice(nemesisDirectory)
	n := &nemesis{t: t, cluster: c, machines: machines, load: harness.NewLoad(t, 16<<20, nemesisStamped), random: rand.New(rand.NewPCG(seeded.Seed(t), 0))}

	faults := n.faults()
	names := slices.Sorted(maps.Keys(faults))
	if chosen := os.Getenv(harness.FaultsVariable); chosen != "" {
		names = strings.Split(chosen, ",")
	}
	for began, round := time.Now(), 0; round < len(names) || time.Since(began) < harness.CourseTime(t); round++ {
		if round%len(names) == 0 {
			n.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		}
		name := names[round%len(names)]
		if faults[name] == nil {
			t.Fatalf("%s: there is no fault %q", harness.FaultsVariable, name)
		}
		// The first pass strikes the owner, which is the harder case.
		victim := slices.Index(c.Nodes, c.Owner(nemesisRegisters, c.Nodes...))
		if round >= len(names) && n.random.IntN(2) == 0 {
			victim = n.random.IntN(len(machines))
		}
		n.round(uint64(round), name, faults[name], machines[victim])
	}
}

// nemesis is one course of faults.
type nemesis struct {
	t        *testing.T
	cluster  *harness.Cluster
	machines []*harness.Machine
	load     *harness.Load
	random   *rand.Rand

	mu       sync.Mutex
	answered map[*harness.Site]int64
	last     time.Time     // of an answered write
	pause    time.Duration // the longest between two, in this round
}

// strike is a fault from its beginning to its end.
type strike func(victim *harness.Machine)

func (n *nemesis) faults() map[string]strike {
	others := func(victim *harness.Machine) []*harness.Machine {
		return slices.DeleteFunc(slices.Clone(n.machines), func(m *harness.Machine) bool { return m == victim })
	}
	// without is a fault that costs the victim: the others must go on while it lasts.
	without := func(begin func(*harness.Machine) (heal func())) strike {
		return func(victim *harness.Machine) {
			defer begin(victim)()
			n.awaitWrites(n.cluster.But(victim.Site)...)
		}
	}
	cut := func(in, out bool) strike {
		return without(func(victim *harness.Machine) func() {
			var heals []func()
			for _, other := range others(victim) {
				if in {
					heals = append(heals, other.Mute(victim))
				}
				if out {
					heals = append(heals, victim.Mute(other))
				}
			}
			return func() {
				for _, heal := range heals {
					heal()
				}
			}
		})
	}
	restart := func(m *harness.Machine) func() { return func() { m.Launch() } }
	return map[string]strike{
		"kill":    without(func(m *harness.Machine) func() { m.Kill(); return restart(m) }),
		"stop":    without(func(m *harness.Machine) func() { m.Terminate(); return restart(m) }),
		"power":   without(func(m *harness.Machine) func() { harness.CutPower(m); return restart(m) }),
		"freeze":  without(func(m *harness.Machine) func() { m.Pause(); return m.Resume }),
		"stall":   without((*harness.Machine).StallDisk),
		"fill":    without((*harness.Machine).FillDisk),
		"cut":     cut(true, true),
		"cut-in":  cut(true, false),
		"cut-out": cut(false, true),
		"cut-one": func(victim *harness.Machine) {
			defer victim.Mute(others(victim)[n.random.IntN(2)])()
			wait.Sleep(n.t.Context(), 3*time.Second) // until it is noticed
			n.awaitWrites(n.cluster.Nodes...)
		},
		"slow": func(victim *harness.Machine) {
			for range 4 {
				victim.Pause()
				wait.Sleep(n.t.Context(), time.Duration(n.random.Int64N(int64(2*time.Second))))
				victim.Resume()
				wait.Sleep(n.t.Context(), 50*time.Millisecond)
			}
		},
		"clock": func(victim *harness.Machine) {
			for _, offset := range []time.Duration{time.Hour, -time.Hour} {
				victim.StepClock(offset)
				n.awaitWrites(n.cluster.Nodes...)
			}
			victim.Pause() // a take-over by and from a node with a wrong clock
			n.awaitWrites(n.cluster.But(victim.Site)...)
			victim.Resume()
			victim.AwaitClockSetBack(time.Hour / 2)
		},
		"kill-two": func(victim *harness.Machine) {
			for _, m := range others(victim) {
				m.Kill()
			}
			n.cluster.Start(n.cluster.But(victim.Site)...)
		},
		"power-all": func(*harness.Machine) {
			harness.CutPower(n.machines...)
			n.cluster.Start(n.cluster.Nodes...)
		},
		"older": func(victim *harness.Machine) { n.comeBackOlder(victim.Site) },
	}
}

// comeBackOlder has a node return with an older folder, together with one that lacks what the two others acknowledged.
func (n *nemesis) comeBackOlder(victim *harness.Site) {
	c := n.cluster
	others := c.But(victim)
	at := n.random.IntN(len(others))
	lagging, current := others[at], others[1-at]
	victim.Kill()
	restore := victim.BackUp(n.t)
	c.Start(victim)
	n.awaitWrites(c.Nodes...)
	lagging.Kill()
	n.awaitWrites(victim, current)
	victim.Kill()
	current.Kill()
	if restore(); n.random.IntN(2) == 0 {
		victim.RemoveStampFile()
	}
	lagging.Launch()
	victim.LaunchUntil(harness.NotVoting, 1)
	c.Start(current)
	victim.AwaitReady(n.t)
	harness.RunTool(n.t, "", "rm", "-r", filepath.Join(victim.Data(), "nats", "aside"))
}

// round is one fault among working clients, and the judgement of what they saw.
func (n *nemesis) round(number uint64, name string, fault strike, victim *harness.Machine) {
	t, c := n.t, n.cluster
	t.Logf("round %d: %s at %s", number, name, victim.Node())
	h := &harness.History{Began: time.Now(), Next: number << 32}
	n.settle(h)
	n.answered, n.last, n.pause = map[*harness.Site]int64{}, time.Now(), 0
	var stop atomic.Bool
	var working sync.WaitGroup
	end := func() { stop.Store(true); working.Wait() }
	defer end()
	for i, node := range c.Nodes {
		working.Go(func() { n.client(node, nemesisStamped, &stop, n.stamp) })
		for client := range 2 {
			random := seeded.Fork(n.t)
			working.Go(func() {
				n.client(node, nemesisRegisters, &stop, func(ctx context.Context, _ *harness.Site, conn *nbdclient.Conn) error {
					if client == 0 { // it waits for no write, so it would see what is stale
						return h.Read(ctx, 2*i, conn, random.IntN(harness.RegisterCount))
					}
					return h.Anything(ctx, random, 2*i+1, conn)
				})
			})
		}
	}
	n.awaitWrites(c.Nodes...)
	fault(victim)
	n.awaitWrites(c.Nodes...)
	end()

	// After an acknowledged write, each earlier unanswered one has taken effect or never will.
	n.atOwner(func(ctx context.Context, conn *nbdclient.Conn) error { return conn.WriteAt(ctx, []byte{1}, 0, true) })
	h.Crashed()
	c.AwaitSynced(nemesisDirectory)
	for _, node := range c.Nodes {
		harness.ReadAll(t, node, nemesisRegisters, h)
		n.load.DemandComplete(node)
	}
	n.load.GoOn(victim.Site)
	if result, info := porcupine.CheckOperationsVerbose(harness.Registers(), h.Done, harness.CheckTimeout); result != porcupine.Ok {
		at := t.ArtifactDir() + "/history.html"
		t.Fatalf("%d accesses: %s (drawn in %s: %v)", len(h.Done), result, at, porcupine.VisualizePath(harness.Registers(), info, at))
	}
	t.Logf("round %d: %d accesses are linearizable; the longest pause was %.1fs of %.1fs", number, len(h.Done), n.pause.Seconds(), time.Since(h.Began).Seconds())
}

// settle makes all registers zeroes before a history begins.
func (n *nemesis) settle(h *harness.History) {
	n.atOwner(func(ctx context.Context, conn *nbdclient.Conn) error {
		return conn.Zero(ctx, harness.RegisterOffset(0), harness.RegisterCount*harness.RegisterBytes, true)
	})
	h.Began = time.Now()
}

// atOwner does something with the registers, again if their owner changes just then.
func (n *nemesis) atOwner(do func(context.Context, *nbdclient.Conn) error) {
	harness.Await(n.t, harness.WaitTimeout, "the owner answers", func() error {
		ctx, cancel := context.WithTimeout(n.t.Context(), harness.WaitTimeout)
		defer cancel()
		conn, err := n.cluster.Owner(nemesisRegisters, n.cluster.Nodes...).Writable(ctx, nemesisRegisters)
		if err != nil {
			return err
		}
		defer harness.HangUp(conn)
		return do(ctx, conn)
	})
}

// client works at one node whenever that serves an image for writing. It waits for every answer, so it is still
// there when a node that was replaced goes on.
func (n *nemesis) client(node *harness.Site, image string, stop *atomic.Bool, work func(context.Context, *harness.Site, *nbdclient.Conn) error) {
	for ; !stop.Load(); wait.Sleep(n.t.Context(), 10*nemesisPace) {
		ctx, cancel := context.WithTimeout(n.t.Context(), 2*harness.WaitTimeout)
		conn, err := node.Writable(ctx, image)
		for ; err == nil && !stop.Load(); wait.Sleep(ctx, nemesisPace) {
			err = work(ctx, node, conn)
		}
		if errors.Is(err, harness.ErrMixed) || errors.Is(err, context.DeadlineExceeded) {
			n.t.Errorf("%s at %s: %v", image, node.Node(), err)
		}
		if conn != nil {
			harness.HangUp(conn)
		}
		cancel()
	}
}

// stamp makes one write of the stamped workload, and now and then a flush.
func (n *nemesis) stamp(ctx context.Context, node *harness.Site, conn *nbdclient.Conn) error {
	next, ok := n.load.Work.Begin(0)
	if !ok {
		return nil
	}
	if err := n.load.Perform(ctx, conn, next, make([]byte, next.Bytes()), next.Number%harness.FuaOneIn == 0); err != nil {
		return err
	}
	n.mu.Lock()
	n.answered[node]++
	n.pause, n.last = max(n.pause, time.Since(n.last)), time.Now()
	n.mu.Unlock()
	if next.Number%harness.FlushOneIn == 1 {
		return n.load.Flush(ctx, conn)
	}
	return nil
}

// awaitWrites waits until the owner, if it is among some nodes, has acknowledged more writes.
func (n *nemesis) awaitWrites(at ...*harness.Site) {
	n.t.Helper()
	count := func() (sum int64) {
		n.mu.Lock()
		defer n.mu.Unlock()
		for _, node := range at {
			sum += n.answered[node]
		}
		return sum
	}
	target := count() + nemesisAccesses
	harness.AwaitEvery(n.t, harness.FastPoll, harness.WaitTimeout, "writes go on", func() error { return harness.Unless(count() >= target, "%d to go", target-count()) })
}
