//go:build medium || long

package libvirt_test

import (
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// libvirtVariable is set by the step that installs what these tests need, and gives them the machine.
const libvirtVariable = "TIDEMARK_LIBVIRT"

// libvirtTimeout bounds a command that may boot several emulated guests in turn.
const libvirtTimeout = 6 * harness.WaitTimeout

// needLibvirt skips a test unless the tests with a libvirtd were asked for.
func needLibvirt(t *testing.T) {
	t.Helper()
	if os.Getenv(libvirtVariable) == "" {
		t.Skipf("SKIPPED: it needs a libvirtd: run .ci/run libvirt, or set %s=1", libvirtVariable)
	}
	if os.Geteuid() != 0 || runtime.GOARCH != "amd64" {
		tier.Missing(t, "only root makes a hypervisor's namespaces, and its guests are for amd64")
	}
	harness.Need(t, "libvirtd", "virsh", "qemu-system-x86_64", "qemu-img", "swtpm_setup", "dnsmasq", "busybox", "ip")
}

// libvirtHost is a hypervisor in namespaces of its own, with Tidemark and its hook installed and the network "default".
// testdata/libvirt/host says what its folder holds.
type libvirtHost struct {
	t       *testing.T
	name    string
	dir     string
	network []string         // what puts it into its network
	gateway *harness.Gateway // serves UnitSocket there; nil if the test starts one by other means
	unshare *harness.Process
	first   int // the pid of its first process; 0 while it is off
}

// newLibvirtHost makes a hypervisor that has not been booted. If sites are given, it has a gateway to them.
func newLibvirtHost(t *testing.T, name string, sites ...*harness.Site) *libvirtHost {
	t.Helper()
	needLibvirt(t)
	h := &libvirtHost{t: t, name: name, dir: harness.ShortDir(t), network: []string{"unshare", "--net"}}
	h.check(errors.Join(os.Mkdir(h.path("bin"), 0o755), os.Mkdir(h.path("gateway"), 0o755), os.Link(harness.Program, h.path("bin/tidemark"))))
	h.write("libvirt.etc/hooks/qemu.d/tidemark", string(harness.FileOf(t, filepath.Join(harness.DeployFolder, "libvirt/qemu-hook"))))
	var urls []string
	for _, s := range sites {
		urls = append(urls, s.URL())
	}
	if len(urls) > 0 {
		h.gateway = harness.NewGateway(t, urls, "--name", name)
		h.gateway.Socket = h.path("gateway/nbd")
	}
	return h
}

// startLibvirtHost makes a hypervisor and boots it.
func startLibvirtHost(t *testing.T, name string, sites ...*harness.Site) *libvirtHost {
	t.Helper()
	h := newLibvirtHost(t, name, sites...)
	h.boot()
	return h
}

func (h *libvirtHost) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatalf("at %s: %v", h.name, err)
	}
}

// path names a file in the host's folder. For the host's files in /var and /root, it takes their names there.
func (h *libvirtHost) path(name string) string { return filepath.Join(h.dir, name) }

// write makes an executable file in the host's folder, and returns its path.
func (h *libvirtHost) write(name, text string) string {
	h.t.Helper()
	h.check(os.MkdirAll(filepath.Dir(h.path(name)), 0o755))
	h.check(os.WriteFile(h.path(name), []byte(text), 0o755))
	return h.path(name)
}

// uri reaches the host's libvirtd from the test and from every host.
func (h *libvirtHost) uri() string {
	return "qemu+unix:///system?socket=" + h.path("libvirt/libvirt-sock")
}

// boot starts the host, for the first time or after kill. It returns when libvirtd has tried its autostarts.
func (h *libvirtHost) boot() {
	h.t.Helper()
	if h.gateway != nil {
		h.gateway.Start()
	}
	h.unshare = harness.StartProcess(h.t, h.name+"-libvirtd", h.path("log"), slices.Concat(h.network, []string{
		"unshare", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc", "../testdata/libvirt/host", h.dir, h.name,
	})...)
	h.unshare.AwaitReady(h.t)
	first, err := strconv.Atoi(strings.TrimSpace(harness.TextOf(fmt.Sprintf("/proc/%d/task/%[1]d/children", h.unshare.PID()))))
	h.check(err)
	h.first = first
	h.t.Cleanup(h.kill)
}

// kill ends the host with its guests, its gateway and the commands that run there.
func (h *libvirtHost) kill() {
	if h.first == 0 {
		return
	}
	h.check(syscall.Kill(h.first, syscall.SIGKILL))
	if h.gateway != nil {
		h.gateway.Kill()
	}
	<-h.unshare.Ended
	h.first = 0
}

// enter returns the arguments with which nsenter runs a command at the host. The command stays in the test's network,
// where sites listen on loopback, unless "--net" precedes it.
func (h *libvirtHost) enter(command ...string) []string {
	return append([]string{"--target", strconv.Itoa(h.first), "--mount", "--uts", "--pid", "--wdns=/root"}, command...)
}

// login is enter for a command in the host's network, with root's environment there.
func (h *libvirtHost) login(command ...string) []string {
	return append(h.enter("--net", "env", "-i", "HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin"), command...)
}

// tryShell runs a script at the host, in its network.
func (h *libvirtHost) tryShell(script string) (string, error) {
	h.t.Helper()
	command := h.login("timeout", "--verbose", "--kill-after=10", fmt.Sprint(libvirtTimeout.Seconds()), "bash", "-ec", script)
	cmd := exec.Command("nsenter", command...)
	cmd.Env = harness.Environment(h.t)
	cmd.WaitDelay = harness.WaitTimeout // a process that outlives the script, such as a shared ssh connection, can keep its output open
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// shell runs a script that is to succeed.
func (h *libvirtHost) shell(script string) string {
	h.t.Helper()
	out, err := h.tryShell(script)
	h.check(harness.Unless(err == nil, "%s: %v\n%s", script, err, out))
	return out
}

// run runs a command of Tidemark at the host, against a site.
func (h *libvirtHost) run(s *harness.Site, args ...string) harness.Result {
	h.t.Helper()
	return harness.RunProgram(h.t, "nsenter", nil, append(h.enter(harness.Program, "--nats-url", s.URL(), "--timeout", "60s"), args...)...)
}

// must runs a command that is to succeed, and returns what it printed.
func (h *libvirtHost) must(s *harness.Site, args ...string) string {
	h.t.Helper()
	r := h.run(s, args...)
	h.check(harness.Unless(r.Code == 0, "%s", r))
	return r.Stdout
}

// launch is run that does not wait.
func (h *libvirtHost) launch(s *harness.Site, args ...string) *harness.Process {
	h.t.Helper()
	return h.begin(append([]string{harness.Program, "--nats-url", s.URL(), "--timeout", "60s"}, args...)...)
}

// begin starts a program at the host. It stays among the test's processes, so that a kill ends the program itself.
func (h *libvirtHost) begin(command ...string) *harness.Process {
	h.t.Helper()
	enter := slices.DeleteFunc(h.enter(), func(a string) bool { return a == "--pid" })
	return harness.StartProcess(h.t, h.name+"-commands", h.path("commands.log"), slices.Concat([]string{"nsenter"}, enter, command)...)
}

func (h *libvirtHost) tryVirsh(args ...string) (string, error) {
	h.t.Helper()
	out, err := harness.TryTool(h.t, "", "virsh", append([]string{"--quiet", "--connect", h.uri()}, args...)...)
	return strings.TrimSpace(out), err
}

// virsh runs a command that is to succeed, and returns what it printed.
func (h *libvirtHost) virsh(args ...string) string {
	h.t.Helper()
	out, err := h.tryVirsh(args...)
	h.check(harness.Unless(err == nil, "virsh %s: %v: %s", args, err, out))
	return out
}

// running returns the sorted names of the domains that have a qemu.
func (h *libvirtHost) running() []string {
	h.t.Helper()
	return slices.Sorted(strings.FieldsSeq(h.virsh("list", "--name")))
}

// qemuIO has a running domain use its disk of that number, as in "write -P 1 0 4k".
func (h *libvirtHost) qemuIO(domain string, disk int, command string) {
	h.t.Helper()
	h.check(h.tryQemuIO(domain, disk, command))
}

func (h *libvirtHost) tryQemuIO(domain string, disk int, command string) error {
	h.t.Helper()
	// qemu prints the result to its log.
	log := h.path("/var/log/libvirt/qemu/" + domain + ".log")
	before := len(harness.TextOf(log))
	out := h.virsh("qemu-monitor-command", "--hmp", domain, fmt.Sprintf("qemu-io -d /machine/peripheral/virtio-disk%d/virtio-backend %q", disk, command))
	logged := harness.TextOf(log)[before:]
	return harness.Unless(out == "" && !harness.Contains(logged, "failed"), "%s of %s: %s%s", command, domain, out, logged)
}

// libvirtDomain describes a domain with qcow2 disks of 64 MiB.
type libvirtDomain struct {
	name    string
	disks   int    // 0 means 1
	linux   bool   // it runs testdata/libvirt/init; else it halts in the BIOS, costs nothing, and ignores a shutdown
	uefi    bool   // with a TPM
	devices string // further XML
}

func (d libvirtDomain) mac() string {
	sum := crc32.ChecksumIEEE([]byte(d.name))
	return fmt.Sprintf("52:54:00:%02x:%02x:%02x", byte(sum>>16), byte(sum>>8), byte(sum))
}

// file is the name of a disk at its host.
func (d libvirtDomain) file(disk int) string {
	return fmt.Sprintf("/var/lib/libvirt/images/%s-%d.qcow2", d.name, disk)
}

func (d libvirtDomain) xml() string {
	machine, firmware, devices := "pc", "", d.devices
	if d.uefi {
		machine = "q35"
		firmware = `<loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.fd</loader><nvram template='/usr/share/OVMF/OVMF_VARS_4M.fd'/>`
		devices += `<tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm>`
	}
	for disk := range max(1, d.disks) {
		devices += fmt.Sprintf(`<disk type='file'><driver name='qemu' type='qcow2'/><source file='%s'/><target dev='vd%c' bus='virtio'/></disk>`, d.file(disk), 'a'+disk)
	}
	return fmt.Sprintf(`<domain type='qemu'><name>%s</name><memory unit='MiB'>256</memory>
<os><type arch='x86_64' machine='%s'>hvm</type>%s</os><features><acpi/></features><devices>%s
<interface type='network'><mac address='%s'/><source network='default'/><model type='virtio'/><rom enabled='no'/></interface>
<serial type='pty'/><channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
<video><model type='vga'/></video><controller type='usb' model='none'/><memballoon model='none'/>
</devices></domain>`, d.name, machine, firmware, devices, d.mac())
}

// define makes a domain and its disks, and does not start it.
func (h *libvirtHost) define(d libvirtDomain) {
	h.t.Helper()
	for disk := range max(1, d.disks) {
		harness.RunTool(h.t, "", "qemu-img", "create", "-f", "qcow2", h.path(d.file(disk)), "64M")
	}
	if d.linux {
		harness.Need(h.t, "syslinux", "mcopy", "mkfs.vfat", "qemu-ga")
		raw := filepath.Join(h.t.TempDir(), "disk")
		harness.RunTool(h.t, "", "../testdata/libvirt/make-disk", raw)
		harness.RunTool(h.t, "", "qemu-img", "convert", "-O", "qcow2", raw, h.path(d.file(0)))
	}
	h.virsh("define", h.write("domain.xml", d.xml()))
}

// syncedRecord is what a Linux guest writes each second.
type syncedRecord struct {
	mac, boot string
	number    int
	state     string // bios; nvram-new,tpm-new; nvram-kept,tpm-kept; or error if the write failed
}

// recordsIn returns the domain's records among the lines of a text.
func (d libvirtDomain) recordsIn(text string) (records []syncedRecord) {
	for line := range strings.Lines(strings.ReplaceAll(text, "\x00", "")) {
		var r syncedRecord
		if _, err := fmt.Sscan(line, &r.mac, &r.boot, &r.number, &r.state); err == nil && r.mac == d.mac() {
			records = append(records, r)
		}
	}
	return records
}

// recordsOn reads the domain's records from a file or an NBD URI.
func (d libvirtDomain) recordsOn(t *testing.T, disk string) []syncedRecord {
	t.Helper()
	const firstRecord = 48 << 20
	raw := filepath.Join(t.TempDir(), "disk")
	harness.RunTool(t, "", "qemu-img", "convert", "--force-share", disk, raw)
	return d.recordsIn(string(harness.FileOf(t, raw)[firstRecord:]))
}

// heard returns the records that a Linux guest has told this host of, after it had synced them.
func (h *libvirtHost) heard(d libvirtDomain) []syncedRecord {
	return d.recordsIn(harness.TextOf(h.path("heard")))
}

// awaitRecord returns the next record that a Linux guest begins and syncs at this host. The guest may have to boot first.
func (h *libvirtHost) awaitRecord(d libvirtDomain) syncedRecord {
	h.t.Helper()
	next := len(h.heard(d)) + 1 // one may be under way
	harness.Await(h.t, 3*harness.WaitTimeout, d.name+" writes at "+h.name, func() error { return harness.Unless(len(h.heard(d)) > next, "it is silent") })
	record := h.heard(d)[next]
	h.check(harness.Unless(record.state != "error", "%s cannot write record %d", d.name, record.number))
	return record
}
