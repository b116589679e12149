// Command deviceguest is the first program of the virtual machine of TestDevicesOfTheKernelsNBDClient. It leads the
// socket of tidemark-gateway.socket to the host, and executes the orders that come on the console, one in each line:
//
//	tidemark ARGS     answers with the command's exit code and output
//	mount PATH TYPE   mounts a device at /TYPE
//	start TYPE        starts the workload there
//	work              waits for the workloads to make progress
//	stop              stops them
//	verify TYPE       checks the workload's files
//	unmount TYPE
//	open PATH, close  holds a device open
//	size PATH         answers with the size of a device
//	discard PATH      discards all of it
//	read PATH         answers with the error of a read
//	kill PID
//
// Answers begin with "guest: " and the order's first word. The first error ends the guest.
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"tidemark/internal/harness/fileload"
	"tidemark/internal/harness/portmux"
)

const socket = "/run/tidemark-gateway/nbd"

func say(format string, args ...any) { fmt.Printf("guest: "+format+"\n", args...) }

// check ends the guest at an error. The kernel panics when init ends, and qemu exits.
func check(err error) {
	if err != nil {
		say("error %v in %q", err, debug.Stack())
		_ = unix.IoctlSetInt(1, unix.TCSBRK, 1) // tcdrain: the line is to be out before the panic
		os.Exit(1)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func main() {
	for folder, kind := range map[string]string{"/dev": "devtmpfs", "/sys": "sysfs", "/proc": "proc"} {
		check(os.MkdirAll(folder, 0o755))
		check(unix.Mount(kind, folder, kind, 0, ""))
	}
	for _, module := range must(filepath.Glob("/modules/*")) {
		check(unix.InitModule(must(os.ReadFile(module)), ""))
	}
	var ports []string
	for len(ports) == 0 { // the driver hears of its port a moment after it is loaded
		ports = must(filepath.Glob("/dev/vport*"))
	}
	check(os.MkdirAll(filepath.Dir(socket), 0o700))
	port, l := must(os.OpenFile(ports[0], os.O_RDWR, 0)), must(net.Listen("unix", socket))
	go func() { check(portmux.Forward(port, l)) }()
	say("ready")
	g := &guest{loads: map[string]*fileload.Load{}}
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		words := strings.Fields(orders.Text())
		say("%s %s", words[0], g.execute(words[0], words[1:]))
	}
}

type guest struct {
	loads map[string]*fileload.Load
	held  *os.File
}

func (g *guest) execute(order string, args []string) (answer string) {
	switch order {
	case "tidemark":
		cmd := exec.Command("/tidemark", args...)
		out, _ := cmd.CombinedOutput() // the exit code is in the answer
		return fmt.Sprint(cmd.ProcessState.ExitCode(), " ", strings.Join(strings.Fields(string(out)), " "))
	case "mount":
		check(os.MkdirAll("/"+args[1], 0o700))
		check(unix.Mount(args[0], "/"+args[1], args[1], 0, ""))
	case "start":
		g.loads[args[0]] = fileload.Start("/" + args[0])
	case "work":
		for _, l := range g.loads {
			check(l.Progress(context.Background()))
		}
	case "stop":
		for _, l := range g.loads {
			check(l.Stop())
		}
	case "verify":
		check(g.loads[args[0]].Verify("/" + args[0]))
	case "unmount":
		check(unix.Unmount("/"+args[0], 0))
	case "open":
		g.held = must(os.Open(args[0]))
	case "close":
		check(g.held.Close())
	case "kill":
		check(unix.Kill(must(strconv.Atoi(args[0])), unix.SIGKILL))
	default:
		return useDevice(order, args[0])
	}
	return ""
}

func useDevice(order, path string) (answer string) {
	file := must(os.OpenFile(path, os.O_RDWR|unix.O_DIRECT, 0))
	defer file.Close()
	size := must(file.Seek(0, io.SeekEnd))
	switch order {
	case "discard":
		whole := [2]int64{0, size}
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, file.Fd(), unix.BLKDISCARD, uintptr(unsafe.Pointer(&whole))); errno != 0 {
			check(errno)
		}
	case "read":
		block := must(unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE))
		_, err := file.ReadAt(block, size-4096)
		return fmt.Sprint(err)
	}
	return fmt.Sprint(size)
}
