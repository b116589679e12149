//go:build medium || long

package integrity_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

const (
	// rotRounds is the length of the long course. The short one has three rounds.
	rotRounds = 8
	// rotPairs is how many pairs of blocks a round damages.
	rotPairs = 24
	// rotRequests are answered between two steps of a round.
	rotRequests = 40
	// rotSteps is how often a round does damage: before a crash, during it, after it, and just before the scrubs, because
	// the guests soon find the rest.
	rotSteps = 4
)

// TestBitRot flips, zeroes, swaps and reverts blocks and checksums at three masters and a replica, under writes,
// snapshots, merges and kills. No client ever reads a wrong byte, and none gets an error unless a node is killed. After
// one scrub at each site every copy is whole. The first rounds damage nothing, and must raise no alarm.
//
// It avoids the two limits of checksums, and nothing else:
//
//   - A copy that crashes cannot tell damage from a torn write in a block that its replay writes in part. So in that round
//     such blocks are not damaged there, nor is it their only good copy.
//   - A block that is reverted together with its checksum is served until the copies are compared. So it is not read
//     before.
func TestBitRot(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	startRot(t, harness.NewCluster(t, "east"), harness.NewSite(t, "west")).run(func(sites ...*harness.Site) {
		for _, s := range sites {
			s.Kill()
		}
	})
}

// rot is one course of damage.
type rot struct {
	t      *testing.T
	random *rand.Rand
	east   *harness.Cluster
	west   *harness.Site
	copies []*harness.RotCopy // west's is the last
	load   *rotLoad
	crash  func(...*harness.Site)
}

// startRot starts the sites, and gives them a full image.
func startRot(t *testing.T, east *harness.Cluster, west *harness.Site) *rot {
	west.Launch()
	east.Start(east.Nodes...)
	west.AwaitReady(t)
	east.Nodes[0].CreateImage(rotImage, fmt.Sprint(rotBlocks*store.BlockSize), "--object-size", "256KiB")
	east.KeepThrice(rotDirectory)
	harness.Peers(t, "vms", east.Nodes[0], west)
	west.Must("mirror", "add", rotDirectory)
	r := &rot{t: t, random: seeded.Fork(t), east: east, west: west}
	r.settle()
	for _, s := range append(slices.Clone(east.Nodes), west) {
		r.copies = append(r.copies, newRotCopy(s))
	}
	r.load = newRotLoad(t, east, r.copies)
	return r
}

// run runs the course. crash ends processes abruptly.
func (r *rot) run(crash func(...*harness.Site)) {
	r.crash = crash
	rounds, repaired := max(3, tier.Rounds(rotRounds)), uint64(0)
	for began, round := time.Now(), 0; round < rounds || time.Since(began) < harness.CourseTime(r.t); round++ {
		repaired += r.round(round, round >= (rounds+3)/4)
	}
	if repaired == 0 || len(r.east.Nodes[0].Lifecycle("blocks_repaired")) == 0 {
		r.t.Error("nothing was repaired, so nothing was damaged")
	}
	r.loseABlock()
}

// round strikes under load, scrubs under load, and then examines all copies. Every other round has a crash. It returns
// how many blocks the scrubs have repaired.
func (r *rot) round(n int, damaging bool) uint64 {
	var crashing []*harness.Site
	if n%2 == 0 {
		crashing = r.chooseCrash(n)
	}
	var damage [rotSteps][]func()
	if damaging {
		damage = r.planDamage(crashing)
	}
	strike := func(step int) {
		for _, do := range damage[step] {
			do()
		}
	}
	began := time.Now()
	quiet := rotQuietBlock(r.random)
	old := r.load.rewrite(quiet)
	stop := r.load.start(crashing != nil)
	defer stop()
	r.load.awaitRequests()
	strike(0)
	r.load.changeSnapshots(r.random)
	r.load.awaitRequests()
	r.crash(crashing...)
	strike(1)
	r.restart(crashing)
	strike(2)
	r.load.changeSnapshots(r.random)
	r.load.awaitRequests()
	if damaging {
		r.revertWithChecksum(quiet, old)
	}
	strike(3)
	repaired := scrubAll(r.east.Nodes[0], rotDirectory, 0).RepairedBlocks + scrubAll(r.west, rotDirectory, 0).RepairedBlocks
	stop()
	r.demandWhole()
	if !damaging {
		r.demandNoAlarm(repaired)
	}
	r.t.Logf("round %d: %d nodes crashed, the scrubs repaired %d blocks, %s", n, len(crashing), repaired, harness.Seconds(began))
	return repaired
}

// chooseCrash returns the nodes that crash in a round. The first crashes are the owner's, which is the harder case.
func (r *rot) chooseCrash(round int) []*harness.Site {
	switch choice := r.random.IntN(6); {
	case round <= 2 || choice == 5:
		return []*harness.Site{r.east.Owner(rotImage, r.east.Nodes...)}
	case choice == 4:
		return r.east.Nodes
	default:
		return []*harness.Site{r.copies[choice].Site}
	}
}

// restart starts nodes again, after the others have gone on without them if they can.
func (r *rot) restart(crashed []*harness.Site) {
	if len(crashed) == 0 {
		return
	}
	if len(crashed) == 1 {
		r.load.awaitRequests()
	}
	r.east.Start(crashed...)
	r.load.paused(r.settle)
}

// settle waits until all copies are equal. Nothing may be written meanwhile.
func (r *rot) settle() {
	r.east.AwaitWhole(rotDirectory)
	harness.AwaitLevel(r.t, r.east.Nodes[0], r.west, rotDirectory)
}

// planDamage returns what happens to the copies at each step of a round. Each block keeps a good copy, and is damaged
// at most once at each of the others.
func (r *rot) planDamage(crashing []*harness.Site) (steps [rotSteps][]func()) {
	old := r.load.content()
	for _, pair := range rotPairsOf(r.random) {
		copies := slices.DeleteFunc(slices.Clone(r.copies), func(c *harness.RotCopy) bool {
			return isWrittenInPart(pair[0]) && slices.Contains(crashing, c.Site)
		})
		r.random.Shuffle(len(copies), func(i, j int) { copies[i], copies[j] = copies[j], copies[i] })
		for _, c := range copies[1 : 1+r.random.IntN(len(copies))] {
			step := r.random.IntN(len(steps))
			random := rand.New(rand.NewPCG(r.random.Uint64(), 0)) // what it finds in the files must not change the course
			steps[step] = append(steps[step], func() { damagePair(c, random, pair, blockOf(old, pair[0])) })
		}
	}
	return steps
}

// revertWithChecksum gives a block its old content and checksum at one copy. A scrub repairs that at a master. Between
// the sites it only finds it, and the repair takes `mirror verify`.
func (r *rot) revertWithChecksum(block uint64, old []byte) {
	c := r.copies[r.random.IntN(len(r.copies))]
	for _, layer := range c.AwaitStored(block, blockOf(r.load.content(), block)) {
		layer.SetData(block, old)
		setChecksum(layer, block, store.ChecksumOf(block, old))
	}
	if c.Site == r.west {
		r.load.paused(func() { // a scrub does not wait long for a replica that lags
			r.settle()
			if result := scrubAll(r.east.Nodes[0], rotDirectory, 1); result.DifferingBlocks == 0 || result.DamagedBlocks > 0 {
				r.t.Fatalf("west has reverted a block, and east's scrub says %+v", result)
			}
		})
		r.west.Must("mirror", "verify", rotDirectory, "--repair")
	}
}

// scrubAll scrubs all copies of a directory at a site, and demands an exit code.
func scrubAll(s *harness.Site, directory string, exit int) (result api.ScrubResult) {
	s.T.Helper()
	out := s.Run("scrub", directory, "--wait", "-o", "json")
	if err := json.Unmarshal([]byte(out.Stdout), &result); err != nil || out.Code != exit || len(result.NotScrubbed()) > 0 {
		s.T.Fatalf("at %s: %s", s.Name, out)
	}
	return result
}

// demandWhole demands that another scrub finds nothing to do, and that every copy has the right content.
func (r *rot) demandWhole() {
	r.t.Helper()
	r.settle()
	for s, copies := range map[*harness.Site]int{r.east.Nodes[0]: len(r.east.Nodes), r.west: 1} {
		result := scrubAll(s, rotDirectory, 0)
		if len(result.Copies) != copies || result.CheckedBytes == 0 || result.ScrubCounts != (api.ScrubCounts{CheckedBytes: result.CheckedBytes}) {
			r.t.Fatalf("%s is not whole after a scrub: the next one says %+v", s.Name, result)
		}
	}
	for _, c := range r.copies {
		r.load.demandContent(c.Site)
	}
}

func (r *rot) demandNoAlarm(repaired uint64) {
	r.t.Helper()
	for _, s := range []*harness.Site{r.east.Nodes[0], r.west} {
		if told := slices.Concat(s.Lifecycle("blocks_repaired"), s.Lifecycle("read_failed")); len(told) > 0 || repaired > 0 {
			r.t.Fatalf("without any damage, scrubs repaired %d blocks, and %s says %q", repaired, s.Name, told)
		}
	}
}

// loseABlock damages a block at all copies. Only that block fails, until it is overwritten.
func (r *rot) loseABlock() {
	block := rotQuietBlock(r.random)
	r.load.rewrite(block)
	content := r.load.content()
	var layers []harness.RotLayer
	for _, c := range r.copies {
		layers = append(layers, c.AwaitStored(block, blockOf(content, block))...)
	}
	for _, layer := range layers {
		layer.SetData(block, bytes.Repeat([]byte("lost"), store.BlockSize/4))
	}
	conn := r.east.Owner(rotImage, r.east.Nodes...).Dial(rotImage)
	defer harness.HangUp(conn)
	if err := conn.ReadAt(r.t.Context(), make([]byte, 1), block*store.BlockSize); !isEIO(err) {
		r.t.Errorf("read a block without a good copy: %v", err)
	}
	if err := r.load.compare(conn, rotImage, content, (block-1)*store.BlockSize, block*store.BlockSize); err != nil {
		r.t.Errorf("read the block before it: %v", err)
	}
	if result := scrubAll(r.east.Nodes[0], rotDirectory, 1); result.DamagedBlocks != uint64(len(r.east.Nodes)) {
		r.t.Errorf("one block is lost at each master, and the scrub says %+v", result)
	}
	r.load.rewrite(block)
	r.demandWhole()
}
