package check

import (
	"fmt"
	"math/rand/v2"
	"time"

	"tidemark/e2e/sim/model"
)

const (
	rushPace    = 500 * time.Microsecond
	steadyPace  = 50 * time.Microsecond
	rushTimeout = 15 * time.Second
)

// rush is a period in which a guest hardly pauses.
type rush struct {
	flushes int  // that it still has to make
	steady  bool // it makes one small change at a time, so that they share messages
	done    chan struct{}
}

// Rush lets the guest of an image work at full speed for so many flushes. It returns just when one more flush or FUA request
// is answered, so that a fault can test that promise. It returns an error if the guest does not get that far.
func (c *Checker) Rush(name string, flushes int, steady bool) error {
	g := c.image(name).guest
	g.rush = &rush{flushes, steady, make(chan struct{})}
	defer func() { g.rush = nil }()
	if g.running {
		select {
		case <-g.rush.done:
			return nil
		case <-time.After(rushTimeout):
		}
	}
	return fmt.Errorf("the guest of %s does not write: %s", name, g.obstacle())
}

// endRush makes the last request of a rush, if that is due. The kinds take turns, because each has its own way to the disk.
func (c *Checker) endRush(g *guest) error {
	rush := g.rush
	if rush == nil || rush.flushes > 0 || g.rebooting {
		return nil
	}
	kinds := []requestKind{writing, flushing, writing, zeroing, writing, discarding}
	c.rushes++
	last := c.randomRequest(g, kinds[c.rushes%len(kinds)])
	last.fua = last.changes()
	if last.fua && last.isLarge() && c.rushes%4 == 0 {
		last.cells = model.Range{First: model.SmallCells, Count: model.LargeCells}
	}
	if err := c.issue(g, []*request{last}); err != nil {
		return err
	}
	close(rush.done)
	time.Sleep(time.Microsecond) // the next step comes first
	return nil
}

func (g *guest) isSteady() bool { return g.rush != nil && g.rush.steady }

func (g *guest) pause() {
	pace := g.pace
	if g.rush != nil {
		pace = rushPace
	}
	if g.isSteady() {
		pace = steadyPace
	}
	time.Sleep(rand.N(3 * pace))
}
