package compare

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/fault"
)

// The sizes of requests, in bytes. An image is a multiple of LargeBlock.
const (
	smallBlock = 4 << 10
	LargeBlock = 128 << 10
)

// Load is a job of fio: one row of the comparison.
type Load struct {
	Name, What   string
	pattern      string // fio's --rw
	block, depth int
	flushEvery   int // the number of writes between flushes; 0: no flushes
}

// Loads returns all loads, in the order in which they are measured.
func Loads() []Load {
	return []Load{
		{"randwrite-1", "4 KiB random write, depth 1", "randwrite", smallBlock, 1, 0},
		{"randwrite-1-flush", "4 KiB random write, depth 1, a flush after each", "randwrite", smallBlock, 1, 1},
		{"randwrite-32", "4 KiB random write, depth 32", "randwrite", smallBlock, 32, 0},
		{"randwrite-32-flush", "4 KiB random write, depth 32, many flushes", "randwrite", smallBlock, 32, 32},
		{"randread-32", "4 KiB random read, depth 32", "randread", smallBlock, 32, 0},
		{"seqwrite-32", "128 KiB sequential write, depth 32", "write", LargeBlock, 32, 0},
		{"seqread-32", "128 KiB sequential read, depth 32", "read", LargeBlock, 32, 0},
	}
}

// Choose returns the loads whose names match one of the patterns, as in a shell.
func Choose(patterns []string) ([]Load, error) {
	var names []string
	for _, l := range Loads() {
		names = append(names, l.Name)
	}
	if len(patterns) == 0 {
		patterns = []string{""}
	}
	chosen := map[string]bool{}
	for _, pattern := range patterns {
		found := false
		for _, name := range names {
			if ok, _ := path.Match(strings.TrimSpace(pattern), name); ok { // a malformed pattern matches nothing
				chosen[name], found = true, true
			}
		}
		if !found {
			return nil, fault.New(fault.Usage, "%q matches no row: they are %s", pattern, strings.Join(names, ", "))
		}
	}
	return slices.DeleteFunc(Loads(), func(l Load) bool { return !chosen[l.Name] }), nil
}

// switches returns fio's command line, without the server's address and the report's format.
func (l Load) switches(size uint64, duration time.Duration) []string {
	return append(l.job(size), "--time_based", fmt.Sprintf("--runtime=%dms", duration.Milliseconds()), "--norandommap", "--randrepeat=0")
}

// fillSwitches returns the job that writes a whole image once.
func fillSwitches(size uint64, block int) []string {
	return Load{Name: "fill", pattern: "write", block: block, depth: 32}.job(size)
}

func (l Load) job(size uint64) []string {
	job := []string{"--name=" + l.Name, "--rw=" + l.pattern, fmt.Sprintf("--bs=%dk", l.block>>10), fmt.Sprintf("--iodepth=%d", l.depth)}
	if l.flushEvery > 0 {
		job = append(job, fmt.Sprintf("--fsync=%d", l.flushEvery))
	}
	// With --thread the job ends when fio does. As a process it would have its own session, and outlive fio.
	return append(job, "--ioengine=nbd", "--thread", fmt.Sprintf("--size=%d", size))
}

// The units of rates.
const (
	Requests  = "requests/s"
	Megabytes = "MB/s"
)

func (l Load) unit() string {
	if l.block == LargeBlock {
		return Megabytes
	}
	return Requests
}

// rate turns requests per second into the load's unit.
func (l Load) rate(perSecond float64) float64 {
	if l.unit() == Megabytes {
		return perSecond * float64(l.block) / 1e6
	}
	return perSecond
}
