package e2e_test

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

	"tidemark/internal/harness/sitetest"
)

const (
	// guestKernel is where `.ci/run tools` unpacks Debian's kernel and the modules of guestModules.
	guestKernel = "/var/cache/tidemark-guest"
	// unitSocket is where tidemark-gateway.socket listens, and the recipes connect.
	unitSocket = "/run/tidemark-gateway/nbd"
)

// guestModules are in the order in which they can be loaded.
var guestModules = strings.Fields("virtio_ring virtio virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci virtio_blk virtio_console nbd")

// recipe returns the arguments that docs/reference/hypervisors.md gives a program, with another socket in place of the unit's.
func recipe(t *testing.T, program, socket string) []string {
	t.Helper()
	text := strings.NewReplacer("\\\n", " ", unitSocket, socket).Replace(string(fileOf(t, "../docs/reference/hypervisors.md")))
	line := regexp.MustCompile("(?m)^" + program + " +(-.*)").FindStringSubmatch(text)
	if line == nil {
		t.Fatalf("docs/reference/hypervisors.md does not run %s", program)
	}
	return strings.Fields(line[1])
}

func fileOf(t *testing.T, name string) []byte {
	t.Helper()
	content, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// vm is a virtual machine that runs a program of testdata, which says what it does and answers.
type vm struct {
	t       *testing.T
	console net.Conn
	lines   *bufio.Scanner
	qemu    *process
	// expectsErrors is set once the kernel's messages about failed requests no longer fail the test.
	expectsErrors bool
}

// machineConfig describes a virtual machine.
type machineConfig struct {
	init      string            // the package of its first program
	initArgs  []string          // of that program
	programs  map[string]string // this machine's, by their path in the guest
	modules   []string          // besides guestModules
	megabytes int
	qemuArgs  []string
	port      func(net.Conn) // serves the host's end of the guest's virtio port
}

// needGuest skips a test if no guest can be made here.
func needGuest(t *testing.T) {
	t.Helper()
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		t.Skip("SKIPPED: the guest runs this machine's nbd-client, which has to be for linux/amd64")
	}
	need(t, "qemu-system-x86_64", "nbd-client")
	if _, err := os.Stat(filepath.Join(guestKernel, "xfs.ko")); err != nil {
		sitetest.Missing(t, "the guest's kernel is missing: run .ci/run tools")
	}
}

// bootGuest attaches two disks by the recipes for qemu and nbd-client, and returns when the guest writes to both.
func bootGuest(t *testing.T, socket string) *vm {
	t.Helper()
	client, _ := toolPath("nbd-client") // the test has needed it
	return bootMachine(t, machineConfig{
		init: "./testdata/guest", initArgs: append([]string{"nbd-client"}, recipe(t, "nbd-client", unitSocket)...),
		programs: map[string]string{"/nbd-client": client}, megabytes: 256, qemuArgs: recipe(t, "qemu-system-x86_64", socket),
		port: func(port net.Conn) { leadOn(port, socket) },
	})
}

// bootMachine returns when the guest says that it is ready.
func bootMachine(t *testing.T, cfg machineConfig) *vm {
	t.Helper()
	dir := shortDir(t)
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
			cfg.port(port)
		}
	}()
	program, _ := toolPath("qemu-system-x86_64") // the test has needed it
	g := &vm{t: t}
	g.qemu = startProcess(t, "qemu", filepath.Join(dir, "log"), append([]string{
		program, "-accel", "tcg", "-m", fmt.Sprint(cfg.megabytes), "-nodefaults", "-display", "none", "-no-reboot",
		"-kernel", filepath.Join(guestKernel, "vmlinuz"), "-initrd", makeInitramfs(t, dir, cfg),
		// On a busy host the kernel's test of its timer fails.
		"-append", "console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests -- " + strings.Join(cfg.initArgs, " "),
		"-serial", "unix:" + filepath.Join(dir, "console"),
		"-chardev", "socket,id=port,path=" + filepath.Join(dir, "port"), "-device", "virtio-serial-pci", "-device", "virtserialport,chardev=port",
	}, cfg.qemuArgs...)...)
	_ = console.SetDeadline(time.Now().Add(waitTimeout)) // or Accept fails
	var err error
	if g.console, err = console.Accept(); err != nil {
		t.Fatalf("qemu does not start: %v\n%s", err, g.qemu.lastWords())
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

// ask gives the guest an order and returns its answer.
func (g *vm) ask(order string) string {
	g.t.Helper()
	_, _ = fmt.Fprintln(g.console, order) // if the guest has ended, its last lines say why
	return g.hear(strings.Fields(order)[0])
}

// hear returns the rest of the guest's next line, which has to begin with a word. An I/O error that only the kernel
// has seen fails the test too.
func (g *vm) hear(word string) string {
	g.t.Helper()
	_ = g.console.SetReadDeadline(time.Now().Add(2 * waitTimeout)) // or the read fails
	var heard []string
	for g.lines.Scan() {
		line := g.lines.Text()
		heard = append(heard, line)
		if contains(line, "guest: error") || contains(line, "I/O error") && !g.expectsErrors {
			break
		}
		if _, rest, ok := strings.Cut(line, "guest: "+word); ok {
			return strings.TrimSpace(rest)
		}
	}
	g.t.Fatalf("the guest does not say %q (%v), but:\n%s\n%s", word, g.lines.Err(), strings.Join(heard, "\n"), g.qemu.lastWords())
	return ""
}

// makeInitramfs writes the guest's files as a cpio archive: its programs with their libraries, and the modules.
func makeInitramfs(t *testing.T, dir string, cfg machineConfig) string {
	t.Helper()
	build := exec.Command("go", "build", "-ldflags=-s", "-o", filepath.Join(dir, "init"), cfg.init)
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the guest: %v\n%s", err, out)
	}
	files := map[string]string{"/init": filepath.Join(dir, "init")}
	for name, program := range cfg.programs {
		files[name] = program
		libraries, _ := tryTool(t, dir, "ldd", program) // it fails for a static program
		for _, library := range regexp.MustCompile(`/\S+`).FindAllString(libraries, -1) {
			files[library] = library
		}
	}
	for i, module := range slices.Concat(guestModules, cfg.modules) {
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
		add(name, file, fileOf(t, source))
	}
	add("TRAILER!!!", 0, nil)
	path := filepath.Join(dir, "initramfs")
	if err := os.WriteFile(path, archive.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// qemuShell is a qemu-io, or a qemu's monitor, that stays connected, and is given one command at a time.
type qemuShell struct {
	*process
	t      *testing.T
	in     io.Writer
	prompt string
	asked  int
}

func startQemuIO(t *testing.T, args []string) *qemuShell {
	t.Helper()
	return startShell(t, "qemu-io", "qemu-io> ", args)
}

func startShell(t *testing.T, program, prompt string, args []string) *qemuShell {
	t.Helper()
	cmd := exec.Command(program, args...)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	return &qemuShell{t: t, in: in, prompt: prompt, process: startCommand(t, program, filepath.Join(t.TempDir(), "log"), cmd)}
}

// send begins a command.
func (q *qemuShell) send(format string, args ...any) {
	q.asked++
	_, _ = fmt.Fprintf(q.in, format+"\n", args...) // if it has ended, done says so
}

func (q *qemuShell) run(command string) {
	q.t.Helper()
	q.send("%s", command)
	q.done()
}

func (q *qemuShell) awaitPrompt() {
	q.t.Helper()
	awaitEvery(q.t, time.Millisecond, waitTimeout, "qemu answers", func() error {
		return unless(strings.Count(q.out.String(), q.prompt) > q.asked, "%s\n%s", &q.out, q.lastWords())
	})
}

// done waits for the prompt after the last command. No command may have failed.
func (q *qemuShell) done() {
	q.t.Helper()
	if q.awaitPrompt(); contains(q.out.String(), "failed") {
		q.t.Fatalf("qemu-io: %s\n%s", &q.out, q.lastWords())
	}
}
