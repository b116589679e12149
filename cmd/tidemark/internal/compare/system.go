package compare

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// tick is the unit of processor time in /proc.
const tick = 10 * time.Millisecond

// processorTime returns the user and kernel time of all threads of some processes, or zero on a system without /proc.
func processorTime(pids []int) (used time.Duration) {
	for _, pid := range pids {
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		used += parseStat(string(stat))
	}
	return used
}

// shareOfCPUs returns the fraction of a machine's CPUs that some processes kept busy. used is their processor time, and
// elapsed is the time that passed meanwhile.
func shareOfCPUs(used, elapsed time.Duration, cpus int) float64 {
	return used.Seconds() / elapsed.Seconds() / float64(cpus)
}

// parseStat returns the user and kernel time in the text of /proc/PID/stat.
func parseStat(stat string) time.Duration {
	const user, system = 11, 12 // counted from the field after the name, which may contain anything
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	return time.Duration(numberAt(fields, user)+numberAt(fields, system)) * tick
}

// bytesWritten returns how many bytes have been written to the disk that holds a folder. It returns zero if the
// folder's file system is not on a single block device. The I/O counters of a process would be too high, because they
// count a whole large page of the page cache when one block of it changes.
func bytesWritten(folder string) uint64 {
	var file unix.Stat_t
	if unix.Stat(folder, &file) != nil {
		return 0
	}
	device := uint64(file.Dev) // its type differs between systems
	stat, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(device), unix.Minor(device)))
	return parseDiskStat(string(stat))
}

// parseDiskStat returns the bytes written in the text of a block device's stat file.
func parseDiskStat(stat string) uint64 {
	const sectorsWritten, sectorBytes = 6, 512
	return numberAt(strings.Fields(stat), sectorsWritten) * sectorBytes
}

// numberAt returns the number in a field, or zero if there is none.
func numberAt(fields []string, i int) uint64 {
	if i >= len(fields) {
		return 0
	}
	n, _ := strconv.ParseUint(fields[i], 10, 64)
	return n
}
