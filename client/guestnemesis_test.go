package client_test

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"tidemark/client"
	"tidemark/internal/gateway"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// traveller is a guest that knows what its disk must hold.
type traveller struct {
	site    *site
	random  *rand.Rand
	hosts   [2]*host // it runs on the first
	session session
	cells   [2 * objects]byte
	replica disk        // what a fail-over goes back to
	mayFail bool        // there was one
	full    atomic.Bool // the disks of the hosts are
}

// check reboots the guest after an error. Its disk is then what it finds when it has the right to write.
func (g *traveller) check(err error) bool {
	if err == nil {
		return true
	}
	g.full.Store(false) // else the gateway may be unable to open the directory again
	for err != nil {
		if g.site.t.Logf("the guest gets: %v", err); !g.mayFail || !client.Evicted(err) {
			g.site.t.FailNow()
		}
		g.session.disconnect()
		g.site.clearImage()
		g.session = g.hosts[0].connect()
		if err = <-g.session.begin(0, 'A', true); err == nil {
			g.cells, err = g.session.read()
		}
	}
	return false
}

func (g *traveller) write() {
	cell, letter := g.random.IntN(len(g.cells)), byte('a'+g.random.IntN(26))
	if g.check(<-g.session.begin(uint64(cell), letter, g.random.IntN(2) == 0)) {
		g.cells[cell] = letter
	}
}

func (g *traveller) read() {
	if cells, err := g.session.read(); g.check(err) && cells != g.cells {
		g.site.t.Fatalf("the guest reads %s without an error, and has written %s", letters(cells[:]), letters(g.cells[:]))
	}
}

// writeOnAFullDisk reads first, because a gateway follows a fail-over only when it has space.
func (g *traveller) writeOnAFullDisk() {
	g.read()
	g.full.Store(true)
	g.write()
}

// migrate moves the guest to the other host, after a write that shows whether it still has its disk.
func (g *traveller) migrate(handOver bool) {
	g.write()
	source := g.session
	if !g.check(<-source.begin(0, g.cells[0], true)) {
		return
	}
	g.hosts[0], g.hosts[1] = g.hosts[1], g.hosts[0]
	if g.session = g.hosts[0].connect(); handOver {
		g.site.handOver()
		defer source.disconnect()
	} else {
		source.disconnect()
	}
	g.write()
}

func (g *traveller) steps(failOvers bool) map[string]func() {
	s := g.site
	connect := func() { g.session = g.hosts[0].connect() }
	all := map[string]func(){
		"write":            g.write,
		"write twice":      func() { g.write(); g.write() },
		"read":             g.read,
		"reconnect":        func() { g.session.drop(); connect() },
		"reopen":           func() { g.session.disconnect(); connect() },
		"kill the gateway": func() { g.hosts[0].restart(); connect() },
		"stop the gateway": func() { g.session.drop(); g.hosts[0].restart(); connect() },
		"migrate":          func() { g.migrate(false) },
		"hand over":        func() { g.migrate(true) },
		"fill the disk":    func() { g.writeOnAFullDisk(); g.full.Store(false) },
		"fill and kill": func() {
			g.writeOnAFullDisk()
			g.hosts[0].kill()
			g.full.Store(false)
			g.hosts[0].start()
			connect()
		},
		"kill the owner": func() { s.kill(); s.back("x", "y") },
	}
	if failOvers {
		all["replicate"] = func() { g.replica = s.point() }
		all["fail over"] = func() {
			s.promoteByForce(g.replica)
			g.replica, g.mayFail = s.point(), true
			s.back("x", "y")
		}
	}
	return all
}

// TestGuestHasItsOwnWritesOrAnError has a guest reconnect, reopen and migrate while gateways and the owner restart,
// and the gateways' disks fill up.
// Unless it gets an error, which takes a fail-over, it must read exactly what it has written.
func TestGuestHasItsOwnWritesOrAnError(t *testing.T) {
	sitetest.SetTimeouts(t, soonAway)
	tier.Medium(t)
	t.Parallel()
	for round := range 6 {
		t.Run(strconv.Itoa(round), func(t *testing.T) {
			t.Parallel()
			s := newSiteWithin(t, brief, 4*sitetest.WaitTimeout).addImage() // forty faults are slow under the race detector
			g := &traveller{site: s, random: seeded.Rand(t), replica: s.point()}
			disk := fillable(&g.full, false)
			g.hosts = [2]*host{s.host("x", gateway.Config{FS: disk}), s.host("y", gateway.Config{FS: disk, Writeback: true})}
			g.session = g.hosts[0].connect()
			g.write()
			steps := g.steps(round > 0)
			names := slices.Sorted(maps.Keys(steps))
			for range 40 {
				name := names[g.random.IntN(len(names))]
				t.Logf("at %s: %s", g.hosts[0].name, name)
				steps[name]()
			}
			g.read()
		})
	}
}
