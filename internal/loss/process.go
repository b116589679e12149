package loss

import (
	"errors"
	"os"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
)

// process identifies a process of this machine for ever. The zero value stands for all that are not known.
type process struct {
	ID    int    `json:"id"`
	Start uint64 `json:"start,omitempty"` // in clock ticks since the boot; zero if /proc hides the process
	Boot  string `json:"boot,omitempty"`
}

// identify returns the process that has an id now, and whether it runs.
func identify(id int) (_ process, runs bool) {
	if id == 0 {
		return process{}, true
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, the start tells most processes apart
	p := process{ID: id, Boot: strings.TrimSpace(string(boot))}
	var stat procfs.ProcStat
	proc, err := procfs.NewProc(id)
	if err == nil {
		stat, err = proc.Stat()
	}
	if err != nil { // signal 0 also finds a process that /proc hides
		return p, !errors.Is(syscall.Kill(id, 0), syscall.ESRCH)
	}
	p.Start = stat.Starttime
	return p, stat.State != "Z"
}

func (p process) known() bool { return p.ID != 0 }

// is reports whether two processes may be the same. A server's next start may hide processes that it saw before.
func (p process) is(other process) bool {
	sameStart := p.Start == other.Start || p.Start == 0 || other.Start == 0
	return p.ID == other.ID && p.Boot == other.Boot && sameStart
}

// mayRun reports false only for a process that is known to have ended.
func (p process) mayRun() bool {
	now, runs := identify(p.ID)
	return runs && p.is(now)
}
