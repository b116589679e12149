package harness

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest/tier"
)

const (
	// guestKernel is where `.ci/run tools` unpacks Debian's kernel and the modules of guestModules.
	guestKernel = "/var/cache/tidemark-guest"
	// UnitSocket is where tidemark-gateway.socket listens, and the recipes connect.
	UnitSocket = "/run/tidemark-gateway/nbd"
)

// guestModules are in the order in which they can be loaded.
var guestModules = strings.Fields("virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci virtio_blk virtio_console nbd")

// Recipe returns the arguments that docs/reference/hypervisors.md gives a program, with another socket in place of the unit's.
func Recipe(t *testing.T, program, socket string) []string {
	t.Helper()
	text := strings.NewReplacer("\\\n", " ", UnitSocket, socket).Replace(string(FileOf(t, "../../docs/reference/hypervisors.md")))
	line := regexp.MustCompile("(?m)^" + program + " +(-.*)").FindStringSubmatch(text)
	if line == nil {
		t.Fatalf("docs/reference/hypervisors.md does not run %s", program)
	}
	return strings.Fields(line[1])
}

func FileOf(t *testing.T, name string) []byte {
	t.Helper()
	content, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// VM is a virtual machine that runs a program of testdata, which says what it does and answers.
type VM struct {
	t       *testing.T
	console net.Conn
	lines   *bufio.Scanner
	qemu    *Process
	// ExpectsErrors is set once the kernel's messages about failed requests no longer fail the test.
	ExpectsErrors bool
}

// MachineConfig describes a virtual machine.
type MachineConfig struct {
	Init      string            // the package of its first program
	initArgs  []string          // of that program
	Programs  map[string]string // this machine's, by their path in the guest
	Modules   []string          // besides guestModules
	Megabytes int
	qemuArgs  []string
	Port      func(net.Conn) // serves the host's end of the guest's virtio port
}

// NeedGuest skips a test if no guest can be made here.
func NeedGuest(t *testing.T) {
	t.Helper()
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		t.Skip("SKIPPED: the guest runs this machine's nbd-client, which has to be for linux/amd64")
	}
	Need(t, "qemu-system-x86_64", "nbd-client")
	if _, err := os.Stat(filepath.Join(guestKernel, "xfs.ko")); err != nil {
		tier.Missing(t, "the guest's kernel is missing: run .ci/run tools")
	}
}

// BootGuest attaches two disks by the recipes for qemu and nbd-client, and returns when the guest writes to both.
func BootGuest(t *testing.T, socket string) *VM {
	t.Helper()
	client, _ := ToolPath("nbd-client") // the test has needed it
	return BootMachine(t, MachineConfig{
		Init: "../testdata/guest", initArgs: append([]string{"nbd-client"}, Recipe(t, "nbd-client", UnitSocket)...),
		Programs: map[string]string{"/nbd-client": client}, Megabytes: 256, qemuArgs: Recipe(t, "qemu-system-x86_64", socket),
		Port: func(port net.Conn) { leadOn(port, socket) },
	})
}

// BootMachine returns when the guest says that it is ready.
func BootMachine(t *testing.T, cfg MachineConfig) *VM {
	t.Helper()
	dir := ShortDir(t)
	listen := func(name string) *net.UnixListener {
		l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, name), Net: "unix"})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() }) // nothing is written to it
		return l
	}
	console, ports := listen("console"), listen("port")
	go func() {
		if port, err := ports.Accept(); err == nil {
			defer port.Close()
			cfg.Port(port)
		}
	}()
	program, _ := ToolPath("qemu-system-x86_64") // the test has needed it
	g := &VM{t: t}
	g.qemu = StartProcess(t, "qemu", filepath.Join(dir, "log"), append([]string{
		program, "-accel", "tcg", "-m", fmt.Sprint(cfg.Megabytes), "-nodefaults", "-display", "none", "-no-reboot",
		"-kernel", filepath.Join(guestKernel, "vmlinuz"), "-initrd", makeInitramfs(t, dir, cfg),
		// On a busy host the kernel's test of its timer fails.
		"-append", "console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests -- " + strings.Join(cfg.initArgs, " "),
		"-serial", "unix:" + filepath.Join(dir, "console"),
		"-chardev", "socket,id=port,path=" + filepath.Join(dir, "port"), "-device", "virtio-serial-pci", "-device", "virtserialport,chardev=port",
	}, cfg.qemuArgs...)...)
	_ = console.SetDeadline(time.Now().Add(WaitTimeout)) // or Accept fails
	var err error
	if g.console, err = console.Accept(); err != nil {
		t.Fatalf("qemu does not start: %v\n%s", err, g.qemu.LastWords())
	}
	t.Cleanup(func() { _ = g.console.Close() }) // nothing is written at the end
	g.lines = bufio.NewScanner(g.console)
	g.hear("ready")
	return g
}

// leadOn connects the guest's port to a socket, once the guest asks for it with a byte. The guest reports a failure.
func leadOn(port net.Conn, socket string) {
	if _, err := port.Read(make([]byte, 1)); err != nil {
		return
	}
	server, err := net.Dial("unix", socket)
	if err != nil {
		return
	}
	defer server.Close()
	go io.Copy(server, port)
	_, _ = io.Copy(port, server)
}

// Ask gives the guest an order and returns its answer.
func (g *VM) Ask(order string) string {
	g.t.Helper()
	_, _ = fmt.Fprintln(g.console, order) // if the guest has ended, its last lines say why
	return g.hear(strings.Fields(order)[0])
}

// hear returns the rest of the guest's next line, which has to begin with a word. An I/O error that only the kernel
// has seen fails the test too.
func (g *VM) hear(word string) string {
	g.t.Helper()
	_ = g.console.SetReadDeadline(time.Now().Add(2 * WaitTimeout)) // or the read fails
	var heard []string
	for g.lines.Scan() {
		line := g.lines.Text()
		heard = append(heard, line)
		if Contains(line, "guest: error") || Contains(line, "I/O error") && !g.ExpectsErrors {
			break
		}
		if _, rest, ok := strings.Cut(line, "guest: "+word); ok {
			return strings.TrimSpace(rest)
		}
	}
	g.t.Fatalf("the guest does not say %q (%v), but:\n%s\n%s", word, g.lines.Err(), strings.Join(heard, "\n"), g.qemu.LastWords())
	return ""
}

// makeInitramfs writes the guest's files as a cpio archive: its programs with their libraries, and the modules.
func makeInitramfs(t *testing.T, dir string, cfg MachineConfig) string {
	t.Helper()
	build := exec.Command("go", "build", "-ldflags=-s", "-o", filepath.Join(dir, "init"), cfg.Init)
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the guest: %v\n%s", err, out)
	}
	files := map[string]string{"/init": filepath.Join(dir, "init")}
	for name, program := range cfg.Programs {
		files[name] = program
		libraries, _ := TryTool(t, dir, "ldd", program) // it fails for a static program
		for _, library := range regexp.MustCompile(`/\S+`).FindAllString(libraries, -1) {
			files[library] = library
		}
	}
	for i, module := range slices.Concat(guestModules, cfg.Modules) {
		files[fmt.Sprintf("/modules/%02d", i)] = filepath.Join(guestKernel, module+".ko")
	}

	const folder, file = 0o40755, 0o100755
	var archive bytes.Buffer
	add := func(name string, mode int, content []byte) {
		// inode, mode, owner, group, links, time, size, four numbers of devices, length of the name, checksum
		fmt.Fprintf(&archive, "070701%08x%08x%016x%08x%08x%08x%032x%08x%08x%s\x00", 0, mode, 0, 1, 0, len(content), 0, len(name)+1, 0, name)
		archive.Write(make([]byte, -archive.Len()&3))
		archive.Write(content)
		archive.Write(make([]byte, -archive.Len()&3))
	}
	add("/sys", folder, nil)
	for name, source := range files {
		for end := 1; end < len(name); end++ {
			if name[end] == '/' {
				add(name[:end], folder, nil)
			}
		}
		add(name, file, FileOf(t, source))
	}
	add("TRAILER!!!", 0, nil)
	path := filepath.Join(dir, "initramfs")
	if err := os.WriteFile(path, archive.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// QemuShell is a qemu-io, or a qemu's monitor, that stays connected, and is given one command at a time.
type QemuShell struct {
	*Process
	t      *testing.T
	in     io.Writer
	prompt string
	asked  int
}

func StartQemuIO(t *testing.T, args []string) *QemuShell {
	t.Helper()
	return StartShell(t, "qemu-io", "qemu-io> ", args)
}

func StartShell(t *testing.T, program, prompt string, args []string) *QemuShell {
	t.Helper()
	cmd := exec.Command(program, args...)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	return &QemuShell{t: t, in: in, prompt: prompt, Process: StartCommand(t, program, filepath.Join(t.TempDir(), "log"), cmd)}
}

// Send begins a command.
func (q *QemuShell) Send(format string, args ...any) {
	q.asked++
	_, _ = fmt.Fprintf(q.in, format+"\n", args...) // if it has ended, done says so
}

func (q *QemuShell) Run(command string) {
	q.t.Helper()
	q.Send("%s", command)
	q.Done()
}

func (q *QemuShell) AwaitPrompt() {
	q.t.Helper()
	AwaitEvery(q.t, time.Millisecond, WaitTimeout, "qemu answers", func() error {
		return Unless(strings.Count(q.Out.String(), q.prompt) > q.asked, "%s\n%s", &q.Out, q.LastWords())
	})
}

// Done waits for the prompt after the last command. No command may have failed.
func (q *QemuShell) Done() {
	q.t.Helper()
	if q.AwaitPrompt(); Contains(q.Out.String(), "failed") {
		q.t.Fatalf("qemu-io: %s\n%s", &q.Out, q.LastWords())
	}
}

const (
	RecipeImage = "vms/db/disk0"
	// AsGuest begins a monitor command that uses the guest's disk through its device.
	AsGuest = "qemu-io -d /machine/peripheral-anon/device[0]/virtio-backend "
)

// GatewayOfTwoSites returns a cluster, a site that mirrors its ClusterDirectory, and a gateway that knows both. prepare
// creates the images.
func GatewayOfTwoSites(t *testing.T, prepare func(first *Site)) (east *Cluster, west *Site, _ *Gateway) {
	t.Helper()
	east, _ = ThreeMasters(t)
	west = StartSite(t, "west")
	first := east.Owner(ClusterImage, east.Nodes...)
	prepare(first)
	Peers(t, "vms", first, west)
	west.Must("mirror", "add", ClusterDirectory)
	AwaitLevel(t, first, west, ClusterDirectory)
	east.AwaitWhole(ClusterDirectory)
	return east, west, StartGateway(t, []string{east.URL(), west.URL()})
}

// TakeOverAndFailOver kills the owner of ClusterDirectory, and then fails that over to west. It calls goesOn first, and
// after each.
func TakeOverAndFailOver(east *Cluster, west *Site, goesOn func(after string)) {
	goesOn("the start")

	first := east.Owner(ClusterImage, east.Nodes...)
	first.Kill()
	goesOn("a take-over")

	east.Owner(ClusterImage, east.But(first)...).Must("mirror", "demote", ClusterDirectory)
	west.Promote(ClusterDirectory)
	goesOn("a fail-over")
}
