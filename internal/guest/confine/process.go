package confine

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"

	"github.com/prometheus/procfs"

	"tidemark/internal/base/vfs"
)

// process is what the kernel tells every user about a process. Of a hidden one, only the ID is known.
type process struct {
	ID int `json:"id"`
	// Start tells it from a later process with the same ID. It counts clock ticks since the boot.
	Start uint64 `json:"start,omitempty"`
	User  uint32 `json:"user,omitempty"`
	// Cgroup is the control group of a domain, if the process is in or below one.
	Cgroup string `json:"cgroup,omitempty"`

	parent int
	hidden bool
}

func (p process) is(other process) bool {
	return p.ID != 0 && p.ID == other.ID && (p.Start == other.Start || p.hidden || other.hidden)
}

// inspect returns what is known of a process, and whether it runs.
func inspect(id int) (_ process, runs bool) {
	p, err := procfs.NewProc(id)
	var stat procfs.ProcStat
	var status procfs.ProcStatus
	var cgroups []procfs.Cgroup
	if err == nil {
		// libvirt gives qemu its control group before its user. So in this order, that user is never seen without the group.
		status, err = p.NewStatus()
	}
	if err == nil {
		cgroups, err = p.Cgroups()
		err = vfs.IgnoreMissing(err) // a kernel may have none
	}
	if err == nil {
		stat, err = p.Stat()
	}
	if err != nil {
		// Signal 0 also finds a process that /proc hides.
		return process{ID: id, hidden: true}, !errors.Is(syscall.Kill(id, 0), syscall.ESRCH)
	}
	found := process{ID: id, Start: stat.Starttime, User: uint32(status.UIDs[1]), Cgroup: domainCgroup(cgroups), parent: stat.PPID}
	return found, stat.State != "Z"
}

// cgroupOfDomain matches a path up to the control group that libvirt makes for a domain, with systemd-machined or without.
var cgroupOfDomain = regexp.MustCompile(`^.*?/(?:machine-qemu\\x2d[^/]*\.scope|[^/]*\.libvirt-qemu)`)

func domainCgroup(all []procfs.Cgroup) string {
	for _, cgroup := range slices.Backward(all) { // the hierarchy of version 2 is the last
		if path := cgroupOfDomain.FindString(cgroup.Path); path != "" {
			return path
		}
	}
	return ""
}

// ancestorsMax bounds the walk through the parents of a process, whose IDs may be reused meanwhile.
const ancestorsMax = 1024

// withAncestors returns a process, its parent, and so on.
func (p process) withAncestors() []process {
	all := []process{p}
	for p.parent != 0 && len(all) < ancestorsMax {
		p, _ = inspect(p.parent)
		all = append(all, p)
	}
	return all
}

// hasSocket reports whether the process has a socket open. Only root and the process's own user can see that.
func (p process) hasSocket(inode uint64) bool {
	proc, err := procfs.NewProc(p.ID)
	if err != nil {
		return false
	}
	targets, _ := proc.FileDescriptorTargets()
	return slices.Contains(targets, fmt.Sprintf("socket:[%d]", inode))
}

// hasCgroup reports whether a control group of version 2 is that of the process's domain, or below it. Its id is the inode
// of its folder.
func (p process) hasCgroup(id uint64) (found bool) {
	if p.Cgroup == "" || id == 0 {
		return false
	}
	for _, mount := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		_ = filepath.WalkDir(mount+p.Cgroup, func(path string, entry fs.DirEntry, err error) error {
			found = found || (err == nil && entry.IsDir() && inodeOf(path) == id)
			return nil // only one of the mounts has the folder
		})
	}
	return found
}

func inodeOf(path string) uint64 {
	if info, err := os.Stat(path); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return stat.Ino
		}
	}
	return 0
}
