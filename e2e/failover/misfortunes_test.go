//go:build medium || long

package failover_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/harness/workload"
)

const (
	// misfortuneDuration is how long each of the runs takes that are no long ones.
	misfortuneDuration = 14 * time.Second
	// seasonSteps is after how many misfortunes everything is put in order and compared.
	seasonSteps = 5

	misfortuneDir   = "vms/prod"
	misfortuneBytes = 8 << 20 // of each of three images
	// misfortunePace keeps the load at about ten megabytes a second: the logs of a run of
	// half an hour have to fit.
	misfortunePace = 8 * time.Millisecond
)

// misfortunes lets things happen to a few sites while one of them is written to, and
// checks after each of them what must hold.
type misfortunes struct {
	*harness.Fleet
	random  *rand.Rand
	load    *harness.Load
	primary int
	writing *harness.Writing // nil: no load is running
	// apart are the sites whose history has diverged from the primary's by a forced promotion.
	apart map[int]*refused
	snaps []takenSnapshot
	told  map[int]int // by site: how many split brains it had reported when all was well
	count map[string]int
}

// refused is a history that a promotion by force has cut off.
type refused struct {
	*harness.Load
	common harness.Position // where the new primary's goes on without it
	// entries is how many of it the new primary lacks at least. None: there need be no split
	// brain, because claims by themselves are given up.
	entries int
	// said is how many were reported as lost when the new primary was promoted.
	said  uint64
	whole bool // it is a former primary's: everything acknowledged is in it
	kept  bool // it is to be kept when it is given up
}

// misfortune is one thing that can happen.
type misfortune struct {
	name   string
	weight int
	do     func(*misfortunes)
}

func allMisfortunes() []misfortune {
	return []misfortune{
		{"primary killed", 4, (*misfortunes).killPrimary},
		{"follower killed", 4, (*misfortunes).killFollower},
		{"link cut", 3, (*misfortunes).cutLink},
		{"link silent", 3, (*misfortunes).silenceLink},
		{"all mended", 2, (*misfortunes).mend},
		{"site restarted in order", 2, (*misfortunes).restart},
		{"snapshot", 3, (*misfortunes).snapshot},
		{"follower looked at", 3, (*misfortunes).lookAtFollower},
		{"copied anew", 2, (*misfortunes).recreateCopy},
		{"failed over in order", 4, (*misfortunes).failOver},
		{"failed over by force", 4, (*misfortunes).failOverByForce},
	}
}

// TestMisfortunes lets sites that mirror a directory of three images meet with everything
// that an operator may see, in random order, under writers on a dozen connections: kills
// of either side, links cut and silenced, orderly and forced fail-over, the return of the
// old primary, first syncs that are killed, snapshots, restarts.
//
// The content is verified after each step: no acknowledged write is lost by a kill or by an orderly
// fail-over; a follower, and a site that is promoted by force, holds a prefix of the history
// at one position over all three images, and lacks what was reported as lost; the refused side
// keeps everything that it acknowledged; a follower whose history goes on in the primary's never
// reports otherwise, and one whose history does not always does. After every few steps all sites hold
// the same images and snapshots, byte for byte.
//
// The order of things follows from the seed, their timing does not:
//
//	TIDEMARK_TEST_SEED=7 go test -tags long ./e2e/failover -run TestMisfortunes -v
//	TIDEMARK_E2E_LONG=30m go test -tags long ./e2e/failover -run TestMisfortunes -timeout 2h -v
func TestMisfortunes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	for _, c := range []struct {
		name  string
		sites []string
		pairs [][2]int
	}{
		{"two sites", []string{"east", "west"}, harness.EveryPair(2)},
		{"three sites", []string{"east", "west", "north"}, harness.EveryPair(3)},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			newMisfortunes(t, harness.NewFleet(t, c.sites, c.pairs)).run()
		})
	}
}

func newMisfortunes(t *testing.T, f *harness.Fleet) *misfortunes {
	seed := seeded.Seed(t)
	m := &misfortunes{
		Fleet: f, random: rand.New(rand.NewPCG(seed, uint64(len(f.Sites)))),
		apart: map[int]*refused{}, told: map[int]int{}, count: map[string]int{},
	}
	var images []string
	for _, name := range []string{"a", "b", "c"} {
		images = append(images, misfortuneDir+"/"+name)
		f.Sites[0].CreateImage(images[len(images)-1], fmt.Sprint(misfortuneBytes), "--object-size", "1MiB")
	}
	m.load = harness.NewLoadOf(t, workload.Config{
		Seed: m.random.Uint64(), ImageBytes: misfortuneBytes, BlockBytes: workload.BlockSize, BlocksMax: 4, Zeroes: true,
	}, images...)
	m.load.Pace = misfortunePace
	m.write()
	for _, s := range f.Sites[1:] {
		s.Must("mirror", "add", misfortuneDir)
	}
	m.settle()
	return m
}

func (m *misfortunes) run() {
	m.T.Helper()
	limit, began := misfortuneDuration, time.Now()
	if long := harness.CourseTime(m.T); long > 0 {
		limit = long
	}
	seasons := 0
	for ; time.Since(began) < limit || seasons == 0; seasons++ {
		for range seasonSteps {
			m.meet()
		}
		m.settle()
		if seasons%100 == 99 {
			m.report(seasons, began)
		}
	}
	m.stopWriting()
	m.report(seasons, began)
	for _, s := range m.Sites {
		s.Terminate()
	}
}

func (m *misfortunes) report(seasons int, began time.Time) {
	writes, bytes := m.load.Work.Written()
	m.T.Logf("%d seasons in %s: %v; %d writes, %d MiB acknowledged; no violation", seasons, harness.Seconds(began), m.count, writes, bytes>>20)
}

// meet lets one random thing happen, and writes go on before it.
func (m *misfortunes) meet() {
	m.T.Helper()
	m.write()
	m.writing.AwaitWrites(m.random.Int64N(120))
	all, total := allMisfortunes(), 0
	for _, one := range all {
		total += one.weight
	}
	at := m.random.IntN(total)
	for _, one := range all {
		if at -= one.weight; at < 0 {
			m.count[one.name]++
			m.T.Logf("%s (%s is primary)", one.name, m.Sites[m.primary].Name)
			one.do(m)
			return
		}
	}
}

// write has the primary written to.
func (m *misfortunes) write() {
	m.T.Helper()
	if m.writing == nil {
		m.writing = m.load.Start(m.Sites[m.primary])
	}
}

// stopWriting ends all writers; none may have failed.
func (m *misfortunes) stopWriting() {
	m.T.Helper()
	if m.writing != nil {
		m.writing.End()
		m.writing = nil
	}
}

// loseWriters waits for writers whose server is gone.
func (m *misfortunes) loseWriters() {
	m.writing.Abandon()
	m.writing = nil
}

// followers are the sites that follow the primary, or are to.
func (m *misfortunes) followers() []int {
	var all []int
	for i := range m.Sites {
		if i != m.primary && m.apart[i] == nil {
			all = append(all, i)
		}
	}
	return all
}

// follower is one of them, if need be one that has to be brought back first.
func (m *misfortunes) follower() int {
	m.T.Helper()
	if len(m.followers()) == 0 {
		m.reunite()
	}
	all := m.followers()
	return all[m.random.IntN(len(all))]
}

// settle puts everything in order, compares all sites, and takes what they hold for the
// state from which the next season goes on.
func (m *misfortunes) settle() {
	m.T.Helper()
	m.reunite()
	m.mend()
	m.stopWriting()
	source := m.Sites[m.primary]
	for _, i := range m.followers() {
		m.AwaitFollowing(m.primary, i, misfortuneDir)
	}
	for _, i := range m.followers() {
		harness.SameContent(m.T, source, m.Sites[i], m.load.Images...)
	}
	m.verifySnapshots()
	m.demandNoFalseAlarm()
	m.load.GoOn(source)
	if m.T.Failed() {
		m.T.FailNow()
	}
}

// demandNoFalseAlarm fails the test if a site has reported a split brain since everything
// was well, and has taken no part in one.
func (m *misfortunes) demandNoFalseAlarm() {
	m.T.Helper()
	for i, s := range m.Sites {
		told := s.Lifecycle("diverged")
		if len(told) > m.told[i] {
			m.T.Errorf("%s reported a split brain that there was not: %q", s.Name, told[m.told[i]:])
		}
		m.told[i] = len(told)
	}
}

// excuse takes what sites have reported until now for right.
func (m *misfortunes) excuse(sites ...int) {
	for _, i := range sites {
		m.told[i] = len(m.Sites[i].Lifecycle("diverged"))
	}
}

// mend starts all sites and heals all links that may be.
func (m *misfortunes) mend() {
	m.T.Helper()
	m.healLinks()
	m.StartAll()
}

// healLinks heals all links, except those over which a diverged site would reach any other than the primary: a third
// site that meets two primaries may follow either.
func (m *misfortunes) healLinks() {
	for ends, wire := range m.Wires {
		a, b := ends[0], ends[1]
		if m.apart[a] != nil && b != m.primary || m.apart[b] != nil && a != m.primary {
			wire.Cut()
		} else {
			wire.Heal()
		}
	}
}

// divergedSites are the sites that are apart, in order.
func (m *misfortunes) divergedSites() []int { return slices.Sorted(maps.Keys(m.apart)) }
