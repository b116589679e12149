package e2e_test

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

	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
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
	sitetest.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	c, machines := newMachines(t)
	c.start(c.nodes...)
	c.nodes[0].createImage(nemesisRegisters, "2MiB", "--object-size", "1MiB")
	c.nodes[0].createImage(nemesisStamped, "16MiB")
	c.keepThrice(nemesisDirectory)
	n := &nemesis{t: t, cluster: c, machines: machines, load: newLoad(t, 16<<20, nemesisStamped), random: rand.New(rand.NewPCG(seeded.Seed(t), 0))}

	faults := n.faults()
	names := slices.Sorted(maps.Keys(faults))
	if chosen := os.Getenv(faultsVariable); chosen != "" {
		names = strings.Split(chosen, ",")
	}
	for began, round := time.Now(), 0; round < len(names) || time.Since(began) < courseTime(t); round++ {
		if round%len(names) == 0 {
			n.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		}
		name := names[round%len(names)]
		if faults[name] == nil {
			t.Fatalf("%s: there is no fault %q", faultsVariable, name)
		}
		// The first pass strikes the owner, which is the harder case.
		victim := slices.Index(c.nodes, c.owner(nemesisRegisters, c.nodes...))
		if round >= len(names) && n.random.IntN(2) == 0 {
			victim = n.random.IntN(len(machines))
		}
		n.round(uint64(round), name, faults[name], machines[victim])
	}
}

// nemesis is one course of faults.
type nemesis struct {
	t        *testing.T
	cluster  *cluster
	machines []*machine
	load     *load
	random   *rand.Rand

	mu       sync.Mutex
	answered map[*site]int64
	last     time.Time     // of an answered write
	pause    time.Duration // the longest between two, in this round
}

// strike is a fault from its beginning to its end.
type strike func(victim *machine)

func (n *nemesis) faults() map[string]strike {
	others := func(victim *machine) []*machine {
		return slices.DeleteFunc(slices.Clone(n.machines), func(m *machine) bool { return m == victim })
	}
	// without is a fault that costs the victim: the others must go on while it lasts.
	without := func(begin func(*machine) (heal func())) strike {
		return func(victim *machine) {
			defer begin(victim)()
			n.awaitWrites(n.cluster.but(victim.site)...)
		}
	}
	cut := func(in, out bool) strike {
		return without(func(victim *machine) func() {
			var heals []func()
			for _, other := range others(victim) {
				if in {
					heals = append(heals, other.mute(victim))
				}
				if out {
					heals = append(heals, victim.mute(other))
				}
			}
			return func() {
				for _, heal := range heals {
					heal()
				}
			}
		})
	}
	restart := func(m *machine) func() { return func() { m.launch() } }
	return map[string]strike{
		"kill":    without(func(m *machine) func() { m.kill(); return restart(m) }),
		"stop":    without(func(m *machine) func() { m.terminate(); return restart(m) }),
		"power":   without(func(m *machine) func() { cutPower(m); return restart(m) }),
		"freeze":  without(func(m *machine) func() { m.pause(); return m.resume }),
		"stall":   without((*machine).stallDisk),
		"fill":    without((*machine).fillDisk),
		"cut":     cut(true, true),
		"cut-in":  cut(true, false),
		"cut-out": cut(false, true),
		"cut-one": func(victim *machine) {
			defer victim.mute(others(victim)[n.random.IntN(2)])()
			wait.Sleep(n.t.Context(), 3*time.Second) // until it is noticed
			n.awaitWrites(n.cluster.nodes...)
		},
		"slow": func(victim *machine) {
			for range 4 {
				victim.pause()
				wait.Sleep(n.t.Context(), time.Duration(n.random.Int64N(int64(2*time.Second))))
				victim.resume()
				wait.Sleep(n.t.Context(), 50*time.Millisecond)
			}
		},
		"clock": func(victim *machine) {
			for _, offset := range []time.Duration{time.Hour, -time.Hour} {
				victim.stepClock(offset)
				n.awaitWrites(n.cluster.nodes...)
			}
			victim.pause() // a take-over by and from a node with a wrong clock
			n.awaitWrites(n.cluster.but(victim.site)...)
			victim.resume()
			victim.awaitClockSetBack(time.Hour / 2)
		},
		"kill-two": func(victim *machine) {
			for _, m := range others(victim) {
				m.kill()
			}
			n.cluster.start(n.cluster.but(victim.site)...)
		},
		"power-all": func(*machine) {
			cutPower(n.machines...)
			n.cluster.start(n.cluster.nodes...)
		},
		"older": func(victim *machine) { n.comeBackOlder(victim.site) },
	}
}

// comeBackOlder has a node return with an older folder, together with one that lacks what the two others acknowledged.
func (n *nemesis) comeBackOlder(victim *site) {
	c := n.cluster
	others := c.but(victim)
	at := n.random.IntN(len(others))
	lagging, current := others[at], others[1-at]
	victim.kill()
	restore := victim.backUp(n.t)
	c.start(victim)
	n.awaitWrites(c.nodes...)
	lagging.kill()
	n.awaitWrites(victim, current)
	victim.kill()
	current.kill()
	if restore(); n.random.IntN(2) == 0 {
		victim.removeStampFile()
	}
	lagging.launch()
	victim.launchUntil(notVoting, 1)
	c.start(current)
	victim.awaitReady(n.t)
	runTool(n.t, "", "rm", "-r", filepath.Join(victim.data(), "nats", "aside"))
}

// round is one fault among working clients, and the judgement of what they saw.
func (n *nemesis) round(number uint64, name string, fault strike, victim *machine) {
	t, c := n.t, n.cluster
	t.Logf("round %d: %s at %s", number, name, victim.node())
	h := &history{began: time.Now(), next: number << 32}
	n.settle(h)
	n.answered, n.last, n.pause = map[*site]int64{}, time.Now(), 0
	var stop atomic.Bool
	var working sync.WaitGroup
	end := func() { stop.Store(true); working.Wait() }
	defer end()
	for i, node := range c.nodes {
		working.Go(func() { n.client(node, nemesisStamped, &stop, n.stamp) })
		for client := range 2 {
			random := seeded.Fork(n.t)
			working.Go(func() {
				n.client(node, nemesisRegisters, &stop, func(ctx context.Context, _ *site, conn *nbdclient.Conn) error {
					if client == 0 { // it waits for no write, so it would see what is stale
						return h.read(ctx, 2*i, conn, random.IntN(registerCount))
					}
					return h.anything(ctx, random, 2*i+1, conn)
				})
			})
		}
	}
	n.awaitWrites(c.nodes...)
	fault(victim)
	n.awaitWrites(c.nodes...)
	end()

	// After an acknowledged write, each earlier unanswered one has taken effect or never will.
	n.atOwner(func(ctx context.Context, conn *nbdclient.Conn) error { return conn.WriteAt(ctx, []byte{1}, 0, true) })
	h.crashed()
	c.awaitSynced(nemesisDirectory)
	for _, node := range c.nodes {
		readAll(t, node, nemesisRegisters, h)
		n.load.demandComplete(node)
	}
	n.load.goOn(victim.site)
	if result, info := porcupine.CheckOperationsVerbose(registers(), h.done, checkTimeout); result != porcupine.Ok {
		at := t.ArtifactDir() + "/history.html"
		t.Fatalf("%d accesses: %s (drawn in %s: %v)", len(h.done), result, at, porcupine.VisualizePath(registers(), info, at))
	}
	t.Logf("round %d: %d accesses are linearizable; the longest pause was %.1fs of %.1fs", number, len(h.done), n.pause.Seconds(), time.Since(h.began).Seconds())
}

// settle makes all registers zeroes before a history begins.
func (n *nemesis) settle(h *history) {
	n.atOwner(func(ctx context.Context, conn *nbdclient.Conn) error {
		return conn.Zero(ctx, registerOffset(0), registerCount*registerBytes, true)
	})
	h.began = time.Now()
}

// atOwner does something with the registers, again if their owner changes just then.
func (n *nemesis) atOwner(do func(context.Context, *nbdclient.Conn) error) {
	await(n.t, waitTimeout, "the owner answers", func() error {
		ctx, cancel := context.WithTimeout(n.t.Context(), waitTimeout)
		defer cancel()
		conn, err := n.cluster.owner(nemesisRegisters, n.cluster.nodes...).writable(ctx, nemesisRegisters)
		if err != nil {
			return err
		}
		defer hangUp(conn)
		return do(ctx, conn)
	})
}

// client works at one node whenever that serves an image for writing. It waits for every answer, so it is still
// there when a node that was replaced goes on.
func (n *nemesis) client(node *site, image string, stop *atomic.Bool, work func(context.Context, *site, *nbdclient.Conn) error) {
	for ; !stop.Load(); wait.Sleep(n.t.Context(), 10*nemesisPace) {
		ctx, cancel := context.WithTimeout(n.t.Context(), 2*waitTimeout)
		conn, err := node.writable(ctx, image)
		for ; err == nil && !stop.Load(); wait.Sleep(ctx, nemesisPace) {
			err = work(ctx, node, conn)
		}
		if errors.Is(err, errMixed) || errors.Is(err, context.DeadlineExceeded) {
			n.t.Errorf("%s at %s: %v", image, node.node(), err)
		}
		if conn != nil {
			hangUp(conn)
		}
		cancel()
	}
}

// stamp makes one write of the stamped workload, and now and then a flush.
func (n *nemesis) stamp(ctx context.Context, node *site, conn *nbdclient.Conn) error {
	next, ok := n.load.work.Begin(0)
	if !ok {
		return nil
	}
	if err := n.load.perform(ctx, conn, next, make([]byte, next.Bytes()), next.Number%fuaOneIn == 0); err != nil {
		return err
	}
	n.mu.Lock()
	n.answered[node]++
	n.pause, n.last = max(n.pause, time.Since(n.last)), time.Now()
	n.mu.Unlock()
	if next.Number%flushOneIn == 1 {
		return n.load.flush(ctx, conn)
	}
	return nil
}

// awaitWrites waits until the owner, if it is among some nodes, has acknowledged more writes.
func (n *nemesis) awaitWrites(at ...*site) {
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
	awaitEvery(n.t, fastPoll, waitTimeout, "writes go on", func() error { return unless(count() >= target, "%d to go", target-count()) })
}
