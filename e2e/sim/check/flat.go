package check

import (
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/model"
)

const (
	// trafficPeriod is for how long a measurement counts the traffic.
	trafficPeriod = 5 * time.Minute
	// A figure may exceed its earlier peak by one part in noiseDivisor, and by its own allowance.
	noiseDivisor = 10
)

// sample has the figures of one measurement, always in the same order.
type sample []figure

type figure struct {
	name             string
	value, allowance uint64
}

// Measure takes a sample of what the world uses. Killed processes keep their goroutines and memory, so a scenario that
// measures must kill none.
func (c *Checker) Measure() error {
	before := c.world.Traffic()
	time.Sleep(trafficPeriod)
	runtime.GC()
	runtime.GC() // empties the pools
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	for _, im := range c.images { // the model keeps all
		memory.HeapAlloc -= uint64(im.Len() * binary.Size(model.Content{}))
	}
	s := sample{
		{"goroutines", uint64(runtime.NumGoroutine()), 0},
		{"bytes of memory", memory.HeapAlloc, 4 << 20},
		{"log lines", c.world.ServiceLines, 10},
		{"bytes of idle traffic", c.world.Traffic() - before, 0},
	}
	c.world.ServiceLines = 0
	for _, h := range c.world.Hosts {
		bytes, files, err := h.Disk.Usage()
		if err != nil {
			return err
		}
		s = append(s, figure{"files at " + h.Name, files, 10}, figure{"bytes at " + h.Name, bytes, 4 << 20},
			figure{"open files at " + h.Name, uint64(h.OpenFiles()), 5})
	}
	c.samples = append(c.samples, s)
	return nil
}

// DemandFlat checks that no figure stays higher in the last third of the samples than it ever was in the first third.
func (c *Checker) DemandFlat() error {
	third := len(c.samples) / 3
	if third == 0 || len(c.samples[0]) != len(c.samples[len(c.samples)-1]) {
		return errors.New("flat needs at least three measurements of the same hosts")
	}
	var grown []string
	for i, f := range c.samples[0] {
		var values []uint64
		for _, s := range c.samples {
			values = append(values, s[i].value)
		}
		c.world.Logf("checker", "%s: %d", f.name, values)
		early, late := slices.Max(values[:third]), slices.Min(values[len(values)-third:])
		if late > early+early/noiseDivisor+f.allowance {
			grown = append(grown, fmt.Sprintf("%s from %d to %d", f.name, early, late))
		}
	}
	if len(grown) > 0 {
		c.fail(growth, "%s", strings.Join(grown, ", "))
	}
	return nil
}
