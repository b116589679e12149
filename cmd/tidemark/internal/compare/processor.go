package compare

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// tick is the unit of processor time in /proc.
const tick = 10 * time.Millisecond

// processorTime returns what all threads of a process have used, in user and kernel mode
// together; zero on a system without /proc.
func processorTime(pid int) time.Duration {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return parseStat(string(stat))
}

func parseStat(stat string) (used time.Duration) {
	const user, system = 11, 12 // counted from the field after the name, which may contain anything
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) <= system {
		return 0
	}
	for _, field := range fields[user : system+1] {
		ticks, _ := strconv.ParseInt(field, 10, 64) // zero means unknown
		used += time.Duration(ticks) * tick
	}
	return used
}
