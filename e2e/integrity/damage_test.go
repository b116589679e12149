//go:build long

package integrity_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/nbd/nbdclient"
)

const (
	// damageVariable chooses the cases of TestDamageSweep: "sample", "all", or patterns of names with commas between them.
	damageVariable = "TIDEMARK_SWEEP"
	// damageSampleCases is the size of a sample.
	damageSampleCases = 32
	// lateNodeDelay is how long two nodes may try to serve before the third returns. They rightly wait for it if only it
	// has the last writes.
	lateNodeDelay = 25 * time.Second
)

// damageCase is one case of the sweep. The seed decides the rest: which node and which file of the kind are damaged,
// where a bit is flipped, and whether the nodes are killed or stopped in order.
type damageCase struct {
	kind    string
	harm    harm
	running bool
	// order is that in which the nodes return: the Damaged one, the one that Lags because it missed the last writes, and
	// those that are Whole.
	order string
}

func (d damageCase) String() string {
	return fmt.Sprintf("%s.%s.%s.%s", d.kind, d.harm, map[bool]string{true: "running", false: "stopped"}[d.running], d.order)
}

func (d damageCase) lags() bool { return harness.Contains(d.order, "L") }

func allDamageCases() (all []damageCase) {
	for _, kind := range slices.Sorted(maps.Keys(fileKinds)) {
		for _, h := range []harm{flipped, truncated, zeroed, deleted, reverted} {
			if kind == "layers-folder" && h == reverted { // blocks that go back with their checksums pass: see decision 21
				continue
			}
			for _, order := range []string{"DWW", "WDW", "WWD", "DLW", "DWL", "LDW", "LWD", "WDL", "WLD"} {
				all = append(all, damageCase{kind, h, false, order}, damageCase{kind, h, true, order})
			}
		}
	}
	return all
}

// TestDamageSweep damages one file at one of three masters. Guests get every flushed write or an error, and the site
// heals, or names a way out that the test takes.
func TestDamageSweep(t *testing.T) {
	choice := os.Getenv(damageVariable)
	if choice == "" {
		t.Skipf("%s is not set", damageVariable)
	}
	sitetest.ProductionTimeouts(t)
	prepared := prepareSites(t)
	cases := allDamageCases()
	seeded.Rand(t).Shuffle(len(cases), func(i, j int) { cases[i], cases[j] = cases[j], cases[i] })
	cases = slices.DeleteFunc(cases, func(d damageCase) bool { return len(prepared.targets(d)) == 0 })
	possible := len(cases)
	switch choice {
	case "all":
	case "sample":
		cases = cases[:min(len(cases), damageSampleCases)]
	default:
		cases = slices.DeleteFunc(cases, func(d damageCase) bool {
			return !slices.ContainsFunc(strings.Split(choice, ","), func(pattern string) bool {
				matches, _ := path.Match(pattern, d.String())
				return matches
			})
		})
	}
	t.Logf("%d of %d cases are chosen", len(cases), possible)
	var ran atomic.Int64
	inParallel(cases, func(d damageCase) {
		t.Run(d.String(), func(t *testing.T) { ran.Add(1); prepared.run(t, d) })
	})
	if t.Logf("%d of %d cases have run", ran.Load(), possible); ran.Load() == 0 {
		t.Errorf("%s=%s names no case", damageVariable, choice)
	}
}

// inParallel calls f with each item in order, as many at a time as the flag -parallel says. Parallel subtests would
// start in any order.
func inParallel[T any](items []T, f func(T)) {
	var next atomic.Int64
	var workers sync.WaitGroup
	parallel, _ := strconv.Atoi(flag.Lookup("test.parallel").Value.String())
	for range parallel {
		workers.Go(func() {
			for i := next.Add(1); int(i) <= len(items); i = next.Add(1) {
				f(items[i-1])
			}
		})
	}
	workers.Wait()
}

// preparedSite is the folders of three stopped masters, which each case copies.
type preparedSite struct {
	dir          string // has NODE and NODE.older
	lags, killed bool
	lagging      int // the node that missed the last writes, or -1
	guest        sweptGuest
	files        [3]map[string][]string // by kind
}

func (p *preparedSite) folder(node int) string { return filepath.Join(p.dir, strconv.Itoa(node)) }
func (p *preparedSite) older(node int) string  { return p.folder(node) + ".older" }

type preparedSites []*preparedSite

// prepareSites prepares a site with and without a lagging node, each killed and stopped in order.
func prepareSites(t *testing.T) (all preparedSites) {
	for i := range 4 {
		all = append(all, &preparedSite{dir: t.TempDir(), lags: i&1 != 0, killed: i&2 != 0, lagging: -1})
	}
	inParallel(all, func(p *preparedSite) { t.Run(fmt.Sprintf("prepare.lags=%v.killed=%v", p.lags, p.killed), p.prepare) })
	if t.Failed() {
		t.FailNow()
	}
	for _, p := range all {
		for node := range p.files {
			p.files[node] = listKinds(t, p.folder(node))
		}
	}
	return all
}

func (p *preparedSite) prepare(t *testing.T) {
	s := &sweptSite{Cluster: harness.NewCluster(t, "east")}
	s.StartWithImage()
	s.mustWrite()
	s.Nodes[0].Must("snap", "create", harness.ClusterImage+"@s")
	s.mustWrite()
	s.Nodes[0].Must("scrub", harness.ClusterDirectory, "--wait")
	s.stopAll(false)
	for i, n := range s.Nodes {
		copyNodeFolder(t, n.Dir, p.older(i))
	}
	s.Start(s.Nodes...)
	s.AwaitWhole(harness.ClusterDirectory)
	s.mustWrite()
	s.Nodes[0].Must("scrub", harness.ClusterDirectory, "--wait") // it takes a checkpoint at each copy
	if p.lags {
		lagging := s.But(s.Owner(harness.ClusterImage, s.Nodes...))[0]
		p.lagging = slices.Index(s.Nodes, lagging)
		lagging.Terminate()
	}
	s.mustWrite()
	s.stopAll(p.killed)
	for i, n := range s.Nodes {
		copyNodeFolder(t, n.Dir, p.folder(i))
	}
	p.guest = s.guest
}

// damageTarget is a file at a node of a prepared site.
type damageTarget struct {
	site *preparedSite
	node int
	file string
}

// targets returns the files that a case can damage. A case that begins with running nodes makes one of them lag itself.
func (all preparedSites) targets(d damageCase) (found []damageTarget) {
	for _, p := range all {
		for node, files := range p.files {
			if node != p.lagging && p.lags == (d.lags() && !d.running) {
				for _, file := range p.changed(d.harm, node, p.folder(node), files[d.kind]) {
					found = append(found, damageTarget{p, node, file})
				}
			}
		}
	}
	return found
}

// changed returns those of some files in a folder of a node that a harm would change.
func (p *preparedSite) changed(h harm, node int, root string, files []string) []string {
	return slices.DeleteFunc(slices.Clone(files), func(file string) bool {
		return !h.changes(filepath.Join(root, file), filepath.Join(p.older(node), file))
	})
}

// run runs a case.
func (all preparedSites) run(t *testing.T, d damageCase) {
	rng, targets := seeded.Rand(t), all.targets(d)
	target := targets[rng.IntN(len(targets))]
	p := target.site
	s := &sweptSite{Cluster: harness.NewCluster(t, "east"), guest: p.guest.clone()}
	for i, n := range s.Nodes {
		copyNodeFolder(t, p.folder(i), n.Dir)
	}
	damaged := s.Nodes[target.node]
	others := s.But(damaged)
	if p.lags && others[0] != s.Nodes[p.lagging] || !p.lags && rng.IntN(2) == 0 {
		slices.Reverse(others) // the first is the one that lags, if any does
	}
	damage := func(file string) {
		t.Logf("damaged at %s: %s", damaged.Node(), pathOf(t, damaged.Dir, file))
		if err := ignoreMissing(d.harm.apply(t, filepath.Join(damaged.Dir, file), filepath.Join(p.older(target.node), file), rng)); err != nil {
			t.Fatal(err)
		}
	}
	if !d.running {
		damage(target.file)
	} else {
		s.runDamaged(d, others[0], rng.IntN(2) == 0, func() {
			files := p.changed(d.harm, target.node, damaged.Dir, listKinds(t, damaged.Dir)[d.kind])
			if len(files) == 0 {
				t.Skip("a running node has no such file now")
			}
			damage(files[rng.IntN(len(files))])
		})
	}
	var order []*harness.Site
	for _, role := range d.order {
		switch {
		case role == 'D':
			order = append(order, damaged)
		case role == 'W' && d.lags():
			order = append(order, others[1])
		case slices.Contains(order, others[0]):
			order = append(order, others[1])
		default:
			order = append(order, others[0])
		}
	}
	s.returnIn(order)
	s.heal()
	s.demandOneKey()
}

// sweptSite is a cluster of the sweep, with what its guest has written.
type sweptSite struct {
	*harness.Cluster
	guest sweptGuest
}

// runDamaged starts the nodes, damages one, uses the site, and stops it.
func (s *sweptSite) runDamaged(d damageCase, lagging *harness.Site, killed bool, damage func()) {
	s.Start(s.Nodes...)
	s.AwaitWhole(harness.ClusterDirectory)
	if d.lags() {
		lagging.Terminate()
	}
	s.mustWrite()
	damage()
	if d.lags() {
		_, _ = s.use(), s.But(lagging)[0].Run("scrub", harness.ClusterDirectory) // errors are allowed
		_ = s.use()
	} else {
		s.heal()
	}
	s.stopAll(killed)
}

// stopAll ends all nodes at once. A damaged one need not end with success.
func (s *sweptSite) stopAll(killed bool) {
	s.T.Logf("the nodes are killed: %v", killed)
	for _, n := range s.Nodes {
		_ = n.Cmd.Process.Signal(map[bool]syscall.Signal{true: syscall.SIGKILL, false: syscall.SIGTERM}[killed]) // it may have ended
	}
	for _, n := range s.Nodes {
		n.ExitCode(s.T)
	}
}

// returnIn starts the nodes in an order. The last one comes once the others have served the guest, or have had the time.
func (s *sweptSite) returnIn(order []*harness.Site) {
	first := order[0].Launch()
	harness.Await(s.T, harness.WaitTimeout, "the first node listens or ends", func() error {
		conn, err := net.Dial("tcp", order[0].Flags[slices.Index(order[0].Flags, "--cluster-listen")+1])
		if err == nil {
			return conn.Close()
		}
		return harness.Unless(wait.Fired(first.Ended), "%v", err)
	})
	order[1].Launch()
	late := time.Now().Add(lateNodeDelay)
	harness.Await(s.T, 2*harness.WaitTimeout, "two nodes serve, or their time is up", func() error {
		s.restartEnded(order[:2])
		err := s.use()
		if err == nil || time.Now().After(late) {
			s.T.Logf("%s and %s by themselves: %v", order[0].Node(), order[1].Node(), err)
			return nil
		}
		return err
	})
	order[2].Launch()
}

// use reads and writes at the owner. Errors are allowed, but other data than the guest's fail the test.
func (s *sweptSite) use() error {
	ctx, cancel := context.WithTimeout(s.T.Context(), 10*time.Second)
	defer cancel()
	var errs []error
	for _, n := range s.Nodes {
		conn, err := n.Writable(ctx, harness.ClusterImage)
		if err == nil {
			defer harness.HangUp(conn)
			if err = s.guest.check(ctx, s.T, conn, n.Node()); err != nil {
				return err
			}
			return s.guest.write(ctx, conn)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (s *sweptSite) mustWrite() {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, "the guest writes", s.use)
}

const (
	sweptWriteBytes = 16 << 10
	sweptSlots      = 16
)

// sweptGuest is what the guest has written, in slots of sweptWriteBytes. Each round overwrites slot 0 and one other.
type sweptGuest struct {
	round int
	// may lists the rounds whose data each slot may hold: the last that was flushed, and later ones that failed.
	may [sweptSlots][]int
}

func (g sweptGuest) clone() sweptGuest {
	for i := range g.may {
		g.may[i] = slices.Clone(g.may[i])
	}
	return g
}

// slotData returns what a round writes to a slot. Round 0 is the empty image.
func slotData(round, slot int) []byte {
	data := make([]byte, sweptWriteBytes)
	if round > 0 {
		_, _ = rand.NewChaCha8([32]byte{byte(round), byte(round >> 8), byte(slot)}).Read(data) // it does not fail
	}
	return data
}

func (g *sweptGuest) rounds(slot int) []int {
	if g.may[slot] == nil {
		return []int{0}
	}
	return g.may[slot]
}

func (g *sweptGuest) write(ctx context.Context, conn *nbdclient.Conn) error {
	g.round++
	for _, slot := range []int{0, 1 + (g.round-1)%(sweptSlots-1)} {
		g.may[slot] = append(g.rounds(slot), g.round)
		if err := conn.WriteAt(ctx, slotData(g.round, slot), uint64(slot*sweptWriteBytes), true); err != nil {
			return err
		}
		g.may[slot] = []int{g.round}
	}
	return nil
}

// check reads each slot, and returns the errors of the reads.
func (g *sweptGuest) check(ctx context.Context, t *testing.T, conn *nbdclient.Conn, node string) (errs error) {
	t.Helper()
	got := make([]byte, sweptWriteBytes)
	for slot := range sweptSlots {
		if err := conn.ReadAt(ctx, got, uint64(slot*sweptWriteBytes)); err != nil {
			errs = err
		} else if has := func(round int) bool { return bytes.Equal(got, slotData(round, slot)) }; !slices.ContainsFunc(g.rounds(slot), has) {
			round := g.round
			for round >= 0 && !has(round) {
				round--
			}
			t.Fatalf("OTHER DATA at %s: slot %d has those of round %d (-1: of none), not of %v", node, slot, round, g.rounds(slot))
		}
	}
	return errs
}
