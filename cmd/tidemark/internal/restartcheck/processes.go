package restartcheck

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"sync"

	"github.com/prometheus/procfs"

	"tidemark/internal/base/sockpeer"
)

const program = "tidemark"

type process struct {
	user        uint32
	start       Start
	connections []sockpeer.Connection
}

// readProcess describes a unit's main process. found is false if there is none, or if it is another program.
func readProcess(mainPID string) (_ process, found bool, _ error) {
	pid, _ := strconv.Atoi(mainPID) // a socket's unit has none, and no process has the number 0
	p, err := procfs.NewProc(pid)
	if err != nil || nameOf(p) != program {
		return process{}, false, nil //nolint:nilerr // the process has ended
	}
	status, statusErr := p.NewStatus()
	args, argsErr := p.CmdLine()
	env, envErr := p.Environ()
	folder, folderErr := p.Cwd()
	files, filesErr := p.FileDescriptorTargets()
	connections, connectionsErr := sockpeer.Connections(pid)
	switch err := cmp.Or(statusErr, argsErr, envErr, folderErr, filesErr, connectionsErr); {
	case errors.Is(err, fs.ErrPermission):
		return process{}, false, fmt.Errorf("only root can examine the units: %w", err)
	case len(args) == 0 || errors.Is(err, fs.ErrNotExist): // it has just ended
		return process{}, false, nil
	case err != nil:
		return process{}, false, err
	}
	return process{
		user:        uint32(status.UIDs[1]), // the effective one
		start:       Start{Args: args[1:], Env: variables(env), Folder: folder},
		connections: slices.DeleteFunc(connections, func(c sockpeer.Connection) bool { return !slices.Contains(files, socketFile(c.Inode)) }),
	}, true, nil
}

func nameOf(p procfs.Proc) string {
	name, _ := p.Comm() // a process that has ended has none
	return name
}

// socketFile returns what the links in /proc/PID/fd show for a socket.
func socketFile(inode uint64) string { return fmt.Sprintf("socket:[%d]", inode) }

// socketHolders returns a function that names a process which has a socket open, or returns "". Its first call reads
// the files of all processes.
func socketHolders() func(inode uint64) string {
	holders := sync.OnceValue(func() map[string]procfs.Proc {
		byFile := map[string]procfs.Proc{}
		all, _ := procfs.AllProcs() // a connection is named also without its process
		for _, p := range all {
			files, _ := p.FileDescriptorTargets()
			for _, file := range files {
				byFile[file] = p
			}
		}
		return byFile
	})
	return func(inode uint64) string {
		p, found := holders()[socketFile(inode)]
		if !found {
			return ""
		}
		return fmt.Sprintf("%q (pid %d)", nameOf(p), p.PID) // any user chooses the name
	}
}
