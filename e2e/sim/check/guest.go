package check

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/model"
	"tidemark/e2e/sim/world"
	"tidemark/internal/nbd/nbdclient"
)

const (
	rebootDelay     = 3 * time.Second
	shutdownTimeout = 10 * time.Second
	// StepTimeout is how long a step waits for what a scenario expects.
	StepTimeout = 3 * time.Minute
)

// guest is the one user of an image. It makes one request at a time, and checks all that it reads. After an error it
// reboots.
type guest struct {
	hosts []*world.Host // through which it opens the image; nil for all nodes
	pace  time.Duration // the mean pause between requests

	wanted, running bool
	// shrinking makes it reboot, because a node lets an image shrink under its own NBD clients.
	shrinking bool
	flushes   int   // how often it has flushed a write
	ioError   error // the first since it was started
	lastError error // also of an attempt to open the image
	// undecided has the possible results of a write that failed without a quorum, on the content undecidedOn. That write can take
	// effect until a later one is acknowledged, even if reads have not shown it.
	undecided   []model.Content
	undecidedOn model.Content
}

// StartGuest starts the guest of an image, at the first of some hosts that serves it for writing.
func (c *Checker) StartGuest(name string, hosts []*world.Host, pace time.Duration) {
	im := c.image(name)
	g := &im.guest
	g.hosts, g.pace, g.wanted, g.ioError = hosts, pace, true, nil
	if g.running {
		return
	}
	g.running = true
	go func() {
		for g.wanted {
			if err := c.boot(im); err != nil {
				if g.lastError == nil || err.Error() != g.lastError.Error() {
					c.world.Logf("guest", "%s: %v", name, err)
				}
				g.lastError = err
				time.Sleep(rebootDelay)
			}
		}
		g.running = false
	}()
}

// StopGuest shuts a guest down. If a request hangs, the guest ends later.
func (c *Checker) StopGuest(name string) {
	g := &c.image(name).guest
	g.wanted = false
	for began := time.Now(); g.running && time.Since(began) < shutdownTimeout+2*g.pace; {
		time.Sleep(50 * time.Millisecond)
	}
}

// AwaitWrites waits until a guest has written and flushed again. It fails if the guest has had an I/O error.
func (c *Checker) AwaitWrites(name string, timeout time.Duration) error {
	g := &c.image(name).guest
	before := g.flushes
	err := Await(timeout, func() error {
		if g.flushes < before+2 && g.ioError == nil {
			return fmt.Errorf("the guest of %s does not write: %s", name, g.obstacle())
		}
		return nil
	})
	if g.ioError != nil {
		return fmt.Errorf("the guest of %s has had an error: %w", name, g.ioError)
	}
	return err
}

func (g *guest) obstacle() string {
	switch {
	case !g.running:
		return "it is not running"
	case g.lastError != nil:
		return g.lastError.Error()
	}
	return "a request hangs"
}

// boot runs a guest until it is shut down or gets an error.
func (c *Checker) boot(im *image) error {
	disk, host, err := c.openWritable(im)
	if err != nil {
		return err
	}
	defer disconnect(disk)
	if im.directory.changes > 0 { // the model could not tell whether the command or the first write came first
		return errors.New("it waits for the operator's command")
	}
	g := &im.guest
	g.shrinking = false
	content, err := readContent(context.Background(), disk)
	if err == nil {
		c.world.Logf("guest", "%s at %s: finds %s", im.name, host.Name, content)
		c.observe(im, content)
		if content != g.undecidedOn {
			g.undecided = nil
		}
		im.Offer(c.world.Now(), g.undecided...)
		g.lastError = nil
		err = c.work(context.Background(), im, disk, content)
	}
	if g.ioError == nil {
		g.ioError = err
	}
	return err
}

func (c *Checker) openWritable(im *image) (disk *nbdclient.Conn, at *world.Host, err error) {
	hosts := im.guest.hosts
	if hosts == nil {
		for _, s := range c.homeFirst(im.directory) {
			hosts = append(hosts, s.Nodes...)
		}
	}
	for _, at = range hosts {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute/time.Duration(len(hosts)))
		disk, err = at.Dial(ctx, world.NBD, im.name)
		cancel()
		if err == nil && !disk.ReadOnly() {
			return disk, at, nil
		}
		if err == nil {
			disconnect(disk)
			err = errors.New("the export is read-only")
		}
	}
	return nil, nil, err
}

// work makes random requests until the guest is shut down.
func (c *Checker) work(ctx context.Context, im *image, disk *nbdclient.Conn, content model.Content) (err error) {
	for g := &im.guest; g.wanted; {
		for range 1 + rand.N(4) {
			if g.wanted && rand.N(3) > 0 { // the others come in a burst
				time.Sleep(rand.N(3 * g.pace))
			}
			if g.shrinking {
				return nil
			}
			if content, err = c.write(ctx, im, disk, content); err != nil {
				return err
			}
		}
		if rand.N(4) == 0 {
			got, err := readContent(ctx, disk)
			if err != nil {
				return err
			}
			if got != content && !g.shrinking {
				c.world.Logf("checker", "read:    %s\nwritten: %s", got.Runs(), content.Runs())
				c.fail(lostWrite, "the guest of %s reads %s without an error, which is not what it has written", im.name, got)
			}
		}
		if err := disk.Flush(ctx); err != nil {
			return err
		}
		im.Flush(c.world.Now())
		g.flushes++
	}
	c.world.Logf("guest", "%s: shuts down with %s", im.name, content)
	return nil
}

// write writes or zeroes a few sectors, and returns the new content.
func (c *Checker) write(ctx context.Context, im *image, disk *nbdclient.Conn, old model.Content) (_ model.Content, err error) {
	first := rand.N(sectorsOf(disk))
	if rand.N(4) > 0 {
		first &^= 7 // most writes begin at a page
	}
	count := min(1<<min(rand.N(8), rand.N(8)), sectorsOf(disk)-first)
	offset, fua, zero := uint64(first)*model.SectorBytes, rand.N(8) == 0, rand.N(8) == 0
	c.stamp++
	stamp := c.stamp
	written, g := stamp, &im.guest
	if zero {
		written = 0
	}
	next := old.With(first, count, written)
	results := []model.Content{next}
	for _, u := range g.undecided {
		results = append(results, u.With(first, count, written))
	}
	im.Offer(c.world.Now(), results...)
	if zero {
		err = disk.Zero(ctx, offset, uint64(count)*model.SectorBytes, fua)
	} else {
		err = disk.WriteAt(ctx, next.Encode(first, count), offset, fua)
	}
	if err != nil {
		if strings.Contains(err.Error(), "may still take effect") {
			g.undecided, g.undecidedOn = append(g.undecided, results...), old
		}
		return old, fmt.Errorf("write #%d: %w", stamp, err)
	}
	g.undecided = nil
	if len(results) > 1 {
		im.Confirm(c.world.Now(), results...)
		if next, err = readContent(ctx, disk); err != nil {
			return old, err
		}
		if !slices.Contains(results, next) {
			c.fail(lostWrite, "the guest of %s reads %s after its write #%d", im.name, next, stamp)
		}
	}
	im.Confirm(c.world.Now(), next)
	return next, nil
}
