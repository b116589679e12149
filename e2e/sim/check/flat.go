package check

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"tidemark/e2e/sim/kernel"
	"tidemark/e2e/sim/model"
)

const (
	// trafficPeriod is for how long a measurement counts the traffic.
	trafficPeriod = 5 * time.Minute
	// A figure with an allowance of at least fillingBytesMin is one of memory or space. Those take hours to level off.
	fillingBytesMin = 512 << 10
	// blockBytes is the most that NATS stores in one file of a stream, and frees at once.
	blockBytes = 8 << 20
)

// sample has the figures of one measurement, always in the same order.
type sample []figure

// figure is a quantity, which may exceed its earlier peak by an allowance.
type figure struct {
	name             string
	value, allowance uint64
}

// Measure takes a sample of what the world uses. Killed processes keep their goroutines and memory, so a scenario that
// measures must kill none.
func (c *Checker) Measure() error {
	runtime.MemProfileRate = 512 << 10 // for logUsage
	before := c.world.Traffic()
	time.Sleep(trafficPeriod)
	runtime.GC()
	runtime.GC() // empties the pools
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	var small uint64
	for _, class := range memory.BySize {
		small += uint64(class.Size) * (class.Mallocs - class.Frees)
	}
	large := memory.HeapAlloc - small
	for _, im := range c.images { // the model keeps all
		small -= uint64(im.Len() * model.VersionBytes)
	}
	s := sample{
		{"goroutines", uint64(runtime.NumGoroutine()), 10},
		{"memory in small objects", small, 1 << 20},
		{"memory in large buffers", large, 2 * blockBytes}, // NATS caches the blocks that are being read
		{"log lines", c.world.ServiceLines, 10},
		{"bytes of idle traffic", c.world.Traffic() - before, 64 << 10},
	}
	c.world.ServiceLines = 0
	for _, h := range c.world.Hosts {
		bytes, files, err := h.Disk.Usage()
		if err != nil {
			return err
		}
		journals := streamBytes(h.Disk, "JOURNAL_*")
		events, positions := streamBytes(h.Disk, "LIFECYCLE"), streamBytes(h.Disk, "POSITIONS")
		s = append(s,
			figure{"files at " + h.Name, files, 20 + files/3},
			figure{"open files at " + h.Name, uint64(h.OpenFiles()), 5},
			figure{"bytes of journals at " + h.Name, journals, blockBytes},
			// These two are far from their bounds after a day, so only their pace is limited.
			figure{"bytes of events at " + h.Name, events, 1 << 20},
			figure{"bytes of positions at " + h.Name, positions, 3 << 20},
			figure{"other bytes at " + h.Name, bytes - journals - events - positions, fillingBytesMin},
		)
	}
	c.samples = append(c.samples, s)
	return nil
}

// streamBytes returns the size of the NATS streams on a disk whose names match a constant pattern.
func streamBytes(d *kernel.Disk, pattern string) (bytes uint64) {
	files, _ := filepath.Glob(filepath.Join(d.Folder, "data/nats/jetstream/*/streams", pattern, "msgs/*"))
	for _, file := range files {
		if info, err := os.Stat(file); err == nil {
			bytes += uint64(info.Size())
		}
	}
	return bytes
}

// DemandFlat checks that each figure has levelled off: its median in the last third of the samples is no higher than its
// peak in the first third or, for memory and space, in the first two. So neither one dip nor one spike decides.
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
		early, late := slices.Max(values[:third]), median(values[len(values)-third:])
		if f.allowance >= fillingBytesMin {
			early = slices.Max(values[:len(values)-third])
		}
		if late > early+f.allowance {
			grown = append(grown, fmt.Sprintf("%s from %d to %d", f.name, early, late))
		}
	}
	if len(grown) > 0 {
		c.logUsage()
		c.fail(growth, "%s", strings.Join(grown, ", "))
	}
	return nil
}

func median(values []uint64) uint64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[len(sorted)/2] + sorted[(len(sorted)-1)/2]) / 2
}

// logUsage adds all goroutines, a profile of the heap and the large files to the timeline, as far as it can.
func (c *Checker) logUsage() {
	const largeBytes = 256 << 10
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1)
	_ = pprof.Lookup("heap").WriteTo(&stacks, 1)
	c.world.Logf("stacks", "%s", &stacks)
	_ = filepath.Walk(kernel.Root, func(name string, info fs.FileInfo, err error) error {
		if err == nil && info.Size() > largeBytes {
			c.world.Logf("files", "%10d %s", info.Size(), name)
		}
		return nil
	})
}
