package harness

import (
	"crypto/rand"
	"debug/elf"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/harness/sitetest/tier"
)

// Machine is a node with a network and a disk of its own: a namespace on a bridge, and an ext4 in a file.
type Machine struct {
	*Site
	T       *testing.T
	Space   string
	Address string
}

// machineDiskBytes leaves room beside the reserves that a node keeps free.
const machineDiskBytes = 4 << 30

// NewMachines makes a cluster of three machines that has not been started.
func NewMachines(t *testing.T) (*Cluster, []*Machine) {
	t.Helper()
	return NewMachinesWithSpares(t, 0)
}

// NewMachinesWithSpares adds machines that can join later: the first three do not list them.
func NewMachinesWithSpares(t *testing.T, spares int) (*Cluster, []*Machine) {
	t.Helper()
	Need(t, "ip", "mkfs.ext4")
	if os.Geteuid() != 0 || runtime.GOARCH != "amd64" {
		tier.Missing(t, "only root makes network namespaces and mounts disks, and clocks are stepped on amd64 only")
	}
	secret := filepath.Join(t.TempDir(), "cluster.secret")
	if err := os.WriteFile(secret, []byte(rand.Text()+rand.Text()), 0o600); err != nil {
		t.Fatal(err)
	}
	c, machines := &Cluster{T: t}, NewNetwork(t, 3+spares)
	var routes []string
	for _, m := range machines {
		routes = append(routes, m.Address+":6222")
	}
	for i, m := range machines {
		// The routes are guarded by the secret. The listener for commands is not.
		m.Site = c.Add("east", routes[i], routes[:max(3, i+1)], "--cluster-secret-file", secret, "--insecure")
		m.NATS, m.Within = m.Address+":4222", m.Inside()
		m.Format()
	}
	return c, machines
}

// NewNetwork makes machines that have only their networks, on one bridge with this process.
func NewNetwork(t *testing.T, size int) []*Machine {
	t.Helper()
	number := freeNetwork(t)
	// The bridge has a namespace too, so that this host's firewall has no say in what passes it.
	bridge := spaceName(number, 0)
	addSpace(t, bridge)
	RunTool(t, "", "ip", "-n", bridge, "link", "add", "bridge0", "up", "type", "bridge")
	RunTool(t, "", "ip", "link", "add", bridge, "up", "type", "veth", "peer", "name", "tests", "netns", bridge)
	RunTool(t, "", "ip", "-n", bridge, "link", "set", "tests", "up", "master", "bridge0")
	RunTool(t, "", "ip", "addr", "add", fmt.Sprintf("10.77.%d.254/24", number), "dev", bridge)

	machines := make([]*Machine, size)
	for i := range machines {
		machines[i] = &Machine{T: t, Space: fmt.Sprint(bridge, i+1), Address: fmt.Sprintf("10.77.%d.%d", number, i+1)}
		machines[i].connect(bridge)
	}
	return machines
}

// Inside returns the command that runs a program in the machine's network.
func (m *Machine) Inside() []string { return []string{"ip", "netns", "exec", m.Space} }

// addSpace makes a network namespace, which takes its devices with it when the test ends.
func addSpace(t *testing.T, name string) {
	RunTool(t, "", "ip", "netns", "add", name)
	t.Cleanup(func() { _ = exec.Command("ip", "netns", "del", name).Run() }) // best effort
}

func (m *Machine) connect(bridge string) {
	addSpace(m.T, m.Space)
	RunTool(m.T, "", "ip", "-n", bridge, "link", "add", m.Space, "up", "master", "bridge0", "type", "veth", "peer", "name", "eth0", "netns", m.Space)
	m.IP("link", "set", "lo", "up")
	m.IP("addr", "add", m.Address+"/24", "dev", "eth0")
	m.IP("link", "set", "eth0", "up")
}

func (m *Machine) IP(args ...string) {
	RunTool(m.T, "", "ip", append([]string{"-n", m.Space}, args...)...)
}

// Mute drops all that the machine sends to another, by directing it to an unused hardware address.
func (m *Machine) Mute(to *Machine) (heal func()) {
	m.IP("neigh", "replace", to.Address, "lladdr", "02:00:00:00:00:01", "dev", "eth0", "nud", "permanent")
	return func() { m.IP("neigh", "del", to.Address, "dev", "eth0") }
}

func (m *Machine) disk() string { return filepath.Join(m.Dir, "disk") }

func (m *Machine) Format() {
	RunTool(m.T, "", "mkfs.ext4", "-q", "-m", "0", m.disk(), fmt.Sprint(machineDiskBytes>>10, "k"))
	m.must(os.Mkdir(m.Data(), 0o700))
	m.mount()
	m.T.Cleanup(func() {
		_ = m.control(fiThaw, 0) // unless it is frozen, that fails
		_ = syscall.Unmount(m.Data(), syscall.MNT_DETACH)
	})
}

func (m *Machine) mount() { RunTool(m.T, "", "mount", "-o", "loop", m.disk(), m.Data()) }

func (m *Machine) must(err error) {
	m.T.Helper()
	if err != nil {
		m.T.Fatalf("%s: %v", m.Node(), err)
	}
}

// Requests to a file system, from linux/fs.h and ext4.h.
const (
	fiFreeze       = 0xc0045877
	fiThaw         = 0xc0045878
	ext4Shutdown   = 0x8004587d
	ext4NoLogFlush = 2
)

func (m *Machine) control(request uint, argument int) error {
	root, err := os.Open(m.Data())
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }() // only read
	return unix.IoctlSetPointerInt(int(root.Fd()), request, argument)
}

// CutPower stops machines in one moment. Their disks keep what was synced.
func CutPower(machines ...*Machine) {
	for _, m := range machines {
		m.Signal(m.T, syscall.SIGSTOP)
	}
	for _, m := range machines {
		m.must(m.control(ext4Shutdown, ext4NoLogFlush))
	}
	for _, m := range machines {
		m.Kill()
		Await(m.T, WaitTimeout, "unmount the disk of "+m.Node(), func() error { return syscall.Unmount(m.Data(), 0) })
		// Another mount namespace may keep the dead file system, and would lend it to a mount of the same file.
		RunTool(m.T, "", "cp", "--sparse=always", m.disk(), m.disk()+".left")
		m.must(os.Rename(m.disk()+".left", m.disk()))
		m.mount()
	}
}

// StallDisk has every write to the disk wait.
func (m *Machine) StallDisk() (heal func()) {
	m.must(m.control(fiFreeze, 0))
	thaw := func() { _ = m.control(fiThaw, 0) } // a second time it fails
	m.T.Cleanup(thaw)                           // a process that waits for the disk cannot be killed
	return thaw
}

// FillDisk takes all that is free on the disk.
func (m *Machine) FillDisk() (heal func()) {
	filler, err := os.Create(filepath.Join(m.Data(), "filler"))
	m.must(err)
	for at, part := int64(0), int64(machineDiskBytes); part >= 4096; {
		if unix.Fallocate(int(filler.Fd()), 0, at, part) == nil {
			at += part
		} else {
			part /= 2
		}
	}
	m.must(filler.Close())
	return func() { m.must(os.Remove(filler.Name())) }
}

// StepClock sets the wall clock of the machine's process off by a time. Linux has one wall clock for all
// namespaces, so the pointer by which the Go runtime reads clocks is turned to a few instructions that ask the kernel
// and add the offset. They take the place of the runtime's start-up code, which never runs again.
func (m *Machine) StepClock(offset time.Duration) {
	program, err := elf.Open(m.Program())
	m.must(err)
	defer func() { _ = program.Close() }() // only read
	symbols, err := program.Symbols()
	m.must(err)
	find := func(name string) uint64 {
		return symbols[slices.IndexFunc(symbols, func(s elf.Symbol) bool { return s.Name == name })].Value
	}
	code := []byte{
		0xb8, 228, 0, 0, 0, 0x0f, 0x05, // clock_gettime(rdi, rsi)
		0x85, 0xff, 0x75, 7, // unless the clock is CLOCK_REALTIME, return
		0x48, 0x81, 0x06, // add what follows to the seconds at rsi
	}
	code = append(binary.LittleEndian.AppendUint32(code, uint32(offset/time.Second)), 0xc3)
	memory, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", m.PID()), os.O_WRONLY, 0)
	m.must(err)
	m.Pause()
	defer m.Resume()
	at := find("runtime.rt0_go.abi0")
	_, err = memory.WriteAt(code, int64(at))
	m.must(err)
	_, err = memory.WriteAt(binary.LittleEndian.AppendUint64(nil, at), int64(find("runtime.vdsoClockgettimeSym")))
	m.must(err)
	m.must(memory.Close())
}

// AwaitClockSetBack waits until the machine's log shows that its clock is wrong. A node may have nothing to
// say, so an NBD client with flags that do not exist gives it something.
func (m *Machine) AwaitClockSetBack(by time.Duration) {
	conn, err := new(net.Dialer).DialContext(m.T.Context(), "unix", m.Socket)
	m.must(err)
	defer func() { _ = conn.Close() }() // the server has hung up
	_, err = conn.Write([]byte{0xff, 0xff, 0xff, 0xff})
	m.must(err)
	Await(m.T, WaitTimeout, "the clock of "+m.Node()+" is set back", func() error {
		lines := strings.Split(strings.TrimSpace(m.LastWords()), "\n")
		var last struct{ Time time.Time }
		err := json.Unmarshal([]byte(lines[len(lines)-1]), &last)
		return Unless(err == nil && time.Since(last.Time) > by, "it says %v (%v)", last.Time, err)
	})
}
