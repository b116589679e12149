package e2e_test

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

	"tidemark/internal/harness/sitetest"
)

// machine is a node with a network and a disk of its own: a namespace on a bridge, and an ext4 in a file.
type machine struct {
	*site
	t       *testing.T
	space   string
	address string
}

// machineDiskBytes leaves room beside the reserves that a node keeps free.
const machineDiskBytes = 4 << 30

// newMachines makes a cluster of three machines that has not been started.
func newMachines(t *testing.T) (*cluster, []*machine) {
	t.Helper()
	return newMachinesWithSpares(t, 0)
}

// newMachinesWithSpares adds machines that can join later: the first three do not list them.
func newMachinesWithSpares(t *testing.T, spares int) (*cluster, []*machine) {
	t.Helper()
	need(t, "ip", "mkfs.ext4")
	if os.Geteuid() != 0 || runtime.GOARCH != "amd64" {
		sitetest.Missing(t, "only root makes network namespaces and mounts disks, and clocks are stepped on amd64 only")
	}
	secret := filepath.Join(t.TempDir(), "cluster.secret")
	if err := os.WriteFile(secret, []byte(rand.Text()+rand.Text()), 0o600); err != nil {
		t.Fatal(err)
	}
	c, machines := &cluster{t: t}, newNetwork(t, 3+spares)
	var routes []string
	for _, m := range machines {
		routes = append(routes, m.address+":6222")
	}
	for i, m := range machines {
		// The routes are guarded by the secret. The listener for commands is not.
		m.site = c.add("east", routes[i], routes[:max(3, i+1)], "--cluster-secret-file", secret, "--insecure")
		m.nats, m.within = m.address+":4222", m.inside()
		m.format()
	}
	return c, machines
}

// newNetwork makes machines that have only their networks, on one bridge with this process.
func newNetwork(t *testing.T, size int) []*machine {
	t.Helper()
	number := freeNetwork(t)
	// The bridge has a namespace too, so that this host's firewall has no say in what passes it.
	bridge := spaceName(number, 0)
	addSpace(t, bridge)
	runTool(t, "", "ip", "-n", bridge, "link", "add", "bridge0", "up", "type", "bridge")
	runTool(t, "", "ip", "link", "add", bridge, "up", "type", "veth", "peer", "name", "tests", "netns", bridge)
	runTool(t, "", "ip", "-n", bridge, "link", "set", "tests", "up", "master", "bridge0")
	runTool(t, "", "ip", "addr", "add", fmt.Sprintf("10.77.%d.254/24", number), "dev", bridge)

	machines := make([]*machine, size)
	for i := range machines {
		machines[i] = &machine{t: t, space: fmt.Sprint(bridge, i+1), address: fmt.Sprintf("10.77.%d.%d", number, i+1)}
		machines[i].connect(bridge)
	}
	return machines
}

// inside returns the command that runs a program in the machine's network.
func (m *machine) inside() []string { return []string{"ip", "netns", "exec", m.space} }

// addSpace makes a network namespace, which takes its devices with it when the test ends.
func addSpace(t *testing.T, name string) {
	runTool(t, "", "ip", "netns", "add", name)
	t.Cleanup(func() { _ = exec.Command("ip", "netns", "del", name).Run() }) // best effort
}

func (m *machine) connect(bridge string) {
	addSpace(m.t, m.space)
	runTool(m.t, "", "ip", "-n", bridge, "link", "add", m.space, "up", "master", "bridge0", "type", "veth", "peer", "name", "eth0", "netns", m.space)
	m.ip("link", "set", "lo", "up")
	m.ip("addr", "add", m.address+"/24", "dev", "eth0")
	m.ip("link", "set", "eth0", "up")
}

func (m *machine) ip(args ...string) {
	runTool(m.t, "", "ip", append([]string{"-n", m.space}, args...)...)
}

// mute drops all that the machine sends to another, by directing it to an unused hardware address.
func (m *machine) mute(to *machine) (heal func()) {
	m.ip("neigh", "replace", to.address, "lladdr", "02:00:00:00:00:01", "dev", "eth0", "nud", "permanent")
	return func() { m.ip("neigh", "del", to.address, "dev", "eth0") }
}

func (m *machine) disk() string { return filepath.Join(m.dir, "disk") }

func (m *machine) format() {
	runTool(m.t, "", "mkfs.ext4", "-q", "-m", "0", m.disk(), fmt.Sprint(machineDiskBytes>>10, "k"))
	m.must(os.Mkdir(m.data(), 0o700))
	m.mount()
	m.t.Cleanup(func() {
		_ = m.control(fiThaw, 0) // unless it is frozen, that fails
		_ = syscall.Unmount(m.data(), syscall.MNT_DETACH)
	})
}

func (m *machine) mount() { runTool(m.t, "", "mount", "-o", "loop", m.disk(), m.data()) }

func (m *machine) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatalf("%s: %v", m.node(), err)
	}
}

// Requests to a file system, from linux/fs.h and ext4.h.
const (
	fiFreeze       = 0xc0045877
	fiThaw         = 0xc0045878
	ext4Shutdown   = 0x8004587d
	ext4NoLogFlush = 2
)

func (m *machine) control(request uint, argument int) error {
	root, err := os.Open(m.data())
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }() // only read
	return unix.IoctlSetPointerInt(int(root.Fd()), request, argument)
}

// cutPower stops machines in one moment. Their disks keep what was synced.
func cutPower(machines ...*machine) {
	for _, m := range machines {
		m.signal(m.t, syscall.SIGSTOP)
	}
	for _, m := range machines {
		m.must(m.control(ext4Shutdown, ext4NoLogFlush))
	}
	for _, m := range machines {
		m.kill()
		await(m.t, waitTimeout, "unmount the disk of "+m.node(), func() error { return syscall.Unmount(m.data(), 0) })
		// Another mount namespace may keep the dead file system, and would lend it to a mount of the same file.
		runTool(m.t, "", "cp", "--sparse=always", m.disk(), m.disk()+".left")
		m.must(os.Rename(m.disk()+".left", m.disk()))
		m.mount()
	}
}

// stallDisk has every write to the disk wait.
func (m *machine) stallDisk() (heal func()) {
	m.must(m.control(fiFreeze, 0))
	thaw := func() { _ = m.control(fiThaw, 0) } // a second time it fails
	m.t.Cleanup(thaw)                           // a process that waits for the disk cannot be killed
	return thaw
}

// fillDisk takes all that is free on the disk.
func (m *machine) fillDisk() (heal func()) {
	filler, err := os.Create(filepath.Join(m.data(), "filler"))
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

// stepClock sets the wall clock of the machine's process off by a time. Linux has one wall clock for all
// namespaces, so the pointer by which the Go runtime reads clocks is turned to a few instructions that ask the kernel
// and add the offset. They take the place of the runtime's start-up code, which never runs again.
func (m *machine) stepClock(offset time.Duration) {
	program, err := elf.Open(m.program())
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
	memory, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", m.pid()), os.O_WRONLY, 0)
	m.must(err)
	m.pause()
	defer m.resume()
	at := find("runtime.rt0_go.abi0")
	_, err = memory.WriteAt(code, int64(at))
	m.must(err)
	_, err = memory.WriteAt(binary.LittleEndian.AppendUint64(nil, at), int64(find("runtime.vdsoClockgettimeSym")))
	m.must(err)
	m.must(memory.Close())
}

// awaitClockSetBack waits until the machine's log shows that its clock is wrong. A node may have nothing to
// say, so an NBD client with flags that do not exist gives it something.
func (m *machine) awaitClockSetBack(by time.Duration) {
	conn, err := new(net.Dialer).DialContext(m.t.Context(), "unix", m.socket)
	m.must(err)
	defer func() { _ = conn.Close() }() // the server has hung up
	_, err = conn.Write([]byte{0xff, 0xff, 0xff, 0xff})
	m.must(err)
	await(m.t, waitTimeout, "the clock of "+m.node()+" is behind", func() error {
		lines := strings.Split(strings.TrimSpace(m.lastWords()), "\n")
		var last struct{ Time time.Time }
		err := json.Unmarshal([]byte(lines[len(lines)-1]), &last)
		return unless(err == nil && time.Since(last.Time) > by, "it says %v (%v)", last.Time, err)
	})
}
