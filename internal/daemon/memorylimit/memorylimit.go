// Package memorylimit finds the memory limit of this process: that of its control group or of one above it, or GOMEMLIMIT.
package memorylimit

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
)

// Source is what sets a limit, in the words of a message.
type Source string

// The sources. Above memory.high the kernel does not kill a process, but almost stops it.
const (
	CgroupMax   Source = "the control group's limit (a container's memory limit, or systemd's MemoryMax)"
	CgroupHigh  Source = "the control group's memory.high (systemd's MemoryHigh)"
	Environment Source = "GOMEMLIMIT"
)

// Limit is a bound on the process's memory.
type Limit struct {
	Bytes  int
	Source Source
}

// heap returns Go's soft limit under l.
func (l Limit) heap() int {
	if l.Source == Environment {
		return l.Bytes
	}
	return memory.HeapWithin(l.Bytes)
}

// Adopt derives Go's soft memory limit from the tightest memory limit of the process, and sets it. It returns the guard
// that keeps the process within that limit, or nil if there is no limit. minimum is the smallest memory limit of a
// container, in bytes, under which the command can run. A tighter limit is an error, whose message names the command.
func Adopt(command string, minimum int, log *slog.Logger) (*memory.Guard, error) {
	limits, err := find()
	if err != nil {
		log.Warn("cannot read the control group's memory limit: if there is one, set GOMEMLIMIT to five eighths of it", "error", err)
	}
	limit, err := choose(limits, command, minimum)
	if err != nil || limit == (Limit{}) {
		return nil, err
	}
	budget := memory.BudgetOf(limit.heap())
	debug.SetMemoryLimit(int64(budget.Heap))
	log.Info("memory is limited", "limit_bytes", limit.Bytes, "source", string(limit.Source), "heap_bytes", budget.Heap)
	return memory.NewGuard(budget), nil
}

// choose returns the limit that leaves the smallest heap, or the zero Limit if there are no limits. It fails if that
// limit is too low for the command, which needs a container of minimum bytes. GOMEMLIMIT bounds only the heap, so it is
// compared with the heap that such a container allows.
func choose(limits []Limit, command string, minimum int) (tightest Limit, err error) {
	for i, l := range limits {
		if i == 0 || l.heap() < tightest.heap() {
			tightest = l
		}
	}
	if tightest.Source == Environment {
		minimum = memory.HeapWithin(minimum)
	}
	if len(limits) > 0 && tightest.Bytes < minimum {
		return Limit{}, fault.New(fault.Usage, "%s is %d MiB, but %s needs at least %d MiB: raise that limit",
			tightest.Source, tightest.Bytes>>20, command, minimum>>20)
	}
	return tightest, nil
}

// find returns the memory limits of this process: GOMEMLIMIT, and those of its control groups. If it returns an error,
// it still returns the limits that it could read.
func find() (limits []Limit, err error) {
	add := func(bytes uint64, source Source) {
		if bytes < math.MaxInt {
			limits = append(limits, Limit{int(bytes), source})
		}
	}
	if os.Getenv("GOMEMLIMIT") != "" { // the runtime has parsed it
		add(uint64(debug.SetMemoryLimit(-1)), Environment)
	}
	add(lowestHigh(os.DirFS("/")), CgroupHigh)
	bytes, err := memlimit.FromCgroup()
	unlimited := errors.Is(err, memlimit.ErrNoLimit) || errors.Is(err, memlimit.ErrNoCgroup) ||
		errors.Is(err, memlimit.ErrCgroupsNotSupported)
	switch {
	case err == nil:
		add(bytes, CgroupMax)
	case !unlimited:
		return limits, fmt.Errorf("read the control group: %w", err)
	}
	return limits, nil
}

// lowestHigh returns the lowest memory.high of the process's control group and of those above it, or [math.MaxUint64].
// The library does not read that file, which only version 2 has.
func lowestHigh(root fs.FS) uint64 {
	lowest := uint64(math.MaxUint64)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // without it there is no group
	for line := range strings.Lines(string(groups)) {
		group, unified := strings.CutPrefix(strings.TrimSpace(line), "0::")
		if !unified {
			continue
		}
		for group = path.Join("/", group); ; group = path.Dir(group) {
			text, _ := fs.ReadFile(root, path.Join("sys/fs/cgroup", group, "memory.high")) // missing, or "max": no limit here
			if bytes, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
				lowest = min(lowest, bytes)
			}
			if group == "/" {
				break
			}
		}
	}
	return lowest
}
