package confine

import (
	"bufio"
	"context"
	"errors"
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
	"testing/synctest"

	"github.com/prometheus/procfs"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/sockpeer"
	"tidemark/internal/nbd"
)

// definition returns a protected domain with the directory vms/NAME at a socket.
func definition(name, socket, more string) string {
	return fmt.Sprintf(`<domain xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'><name>%[1]s</name><uuid>uuid-%[1]s</uuid>
<metadata><t:guest xmlns:t='urn:tidemark:guest:1' directory='vms/%[1]s' gateway='%[2]s' uuid='uuid-%[1]s'/></metadata>%[3]s</domain>`, name, socket, more)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, file, text string) {
	t.Helper()
	must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o600)))
}

// access describes the answer of a scope.
func access(scope nbd.Scope, export string) string {
	if scope == nil {
		return "unconfined"
	}
	switch readOnly, err := scope(export); {
	case fault.CodeOf(err) == fault.Denied:
		return "refused"
	case err != nil:
		return err.Error()
	case readOnly:
		return "read"
	}
	return "write"
}

func TestWhatADomainMayOpen(t *testing.T) {
	folder := t.TempDir()
	ours, alias, other := folder+"/ours", folder+"/alias", folder+"/other"
	write(t, ours, "")
	write(t, other, "")
	must(t, os.Symlink(ours, alias))
	source := func(export, socket string) string {
		return fmt.Sprintf(`<source protocol='nbd' name='%s'><host transport='unix' socket='%s'/></source>`, export, socket)
	}
	text := definition("web", ours, `<devices>
<disk>`+source("vms/shared/data", alias)+`<mirror>`+source("vms/shared/copy", ours)+`</mirror></disk>
<disk>`+source("vms/isos/debian", ours)+`<readonly/></disk>
<disk><source file='/overlay'/><backingStore>`+source("vms/base/disk@v1", ours)+`</backingStore></disk>
<disk><source file='/overlay'/><backingStore>`+source("vms/web/vdb", ours)+`</backingStore></disk>
<disk>`+source("vms/elsewhere/disk", other)+`</disk>
<disk>`+source("vms/unseen/disk", folder+"/unseen")+`</disk>
<disk><source protocol='nbd' name='vms/remote/disk'><host name='localhost'/></source></disk>
</devices><qemu:commandline><qemu:arg value='driver=nbd,export=vms/args/a,id=x'/><qemu:arg value='file=nbd+unix:///vms/args/b?socket=/s'/>
<qemu:arg value='{"export": "vms/args/c"}'/></qemu:commandline>`)
	granted := func(uuid string, image events.ImageName, readOnly bool) bool {
		return uuid == "uuid-web" && image.String() == map[bool]string{false: "vms/given/rw", true: "vms/given/ro"}[readOnly]
	}
	expect := func(text string, server net.Addr, cases map[string]string) {
		t.Helper()
		d, err := parseDefinition(text)
		must(t, err)
		for export, want := range cases {
			if got := access(rights{d, server, granted}.check, export); got != want {
				t.Errorf("%q at %s: %s, want %s", export, server, got, want)
			}
		}
	}
	socket := &net.UnixAddr{Net: "unix", Name: ours}
	expect(text, socket, map[string]string{
		"vms/web/vda": "write", "vms//web/./new": "write", "vms/web/vda@monday": "write", "vms/web/vdb": "write",
		"vms/db/vda": "refused", "vms/web/../db/vda": "refused", "vms/web/below/vda": "refused", "vms/web2/vda": "refused",
		"vms/db/vda@vms/web/vda": "refused", "vms/web": "refused", "": "refused",
		"vms/shared/data": "write", "vms/shared/copy": "write", "vms/shared/other": "refused", "vms/shared/data@monday": "refused",
		"vms/isos/debian": "read", "vms/base/disk@v1": "read", "vms/base/disk": "refused",
		"vms/elsewhere/disk": "refused", "vms/remote/disk": "refused", "vms/unseen/disk": "write",
		"vms/args/a": "write", "vms/args/b": "write", "vms/args/c": "write",
		"vms/given/rw": "write", "vms/given/ro": "read",
	})
	expect(text, new(net.TCPAddr), map[string]string{"vms/remote/disk": "write", "vms/web/vda": "refused"})
	expect(text, &net.UnixAddr{Net: "unix", Name: other}, map[string]string{"vms/elsewhere/disk": "write", "vms/web/vda": "refused"})
	// A copy of the domain has the label, but not the directory.
	expect(strings.Replace(text, "<uuid>uuid-web", "<uuid>copy", 1), socket, map[string]string{"vms/web/vda": "refused"})
	expect(strings.Replace(text, " gateway=", " backup='2026-03-01T02:00:00Z' gateway=", 1), socket, map[string]string{
		"vms/web/vda@2026-03-01T02:00:00Z": "write", "vms/web/vda": "refused", "vms/db/vda@2026-03-01T02:00:00Z": "refused",
	})
	expect(definition("web", ours, "<devices><disk>"+source("", ours)+"</disk></devices>"), socket, map[string]string{"": "write"})
}

func TestWhichDomainAClientBelongsTo(t *testing.T) {
	const qemu, bare, member = 107, 108, 1000
	web, db := process{ID: 10, Start: 1, User: qemu, Cgroup: "/web"}, process{ID: 20, Start: 2, User: bare}
	n := note{Users: []uint32{bare}, Domains: map[string]domain{
		"web": {Name: "web", Process: web}, "db": {Name: "db", Process: db},
		"starting": {Name: "starting"}, "forged": {Name: "forged", Process: web, fromPidFile: true},
	}}
	hidden := func(id int) []process { return []process{{ID: id, hidden: true}} }
	for name, c := range map[string]struct {
		client
		want string
	}{
		"qemu":                             {client{user: qemu, lineage: []process{web}}, "web"},
		"a qemu of root's":                 {client{lineage: []process{db}}, "db"},
		"a hidden qemu":                    {client{user: 65534, unmapped: true, lineage: hidden(20)}, "db"},
		"a child":                          {client{user: bare, lineage: []process{{ID: 21}, db}}, "db"},
		"an orphan in a control group":     {client{user: qemu, lineage: []process{{ID: 11, Cgroup: "/web"}}}, "web"},
		"an orphan without one":            {client{user: bare, lineage: []process{{ID: 21}}}, "unknown"},
		"a domain that is not noted":       {client{lineage: []process{{ID: 30, Cgroup: "/new"}}}, "unknown"},
		"a later process with qemu's ID":   {client{user: member, lineage: []process{{ID: 10, Start: 9}}}, "none"},
		"a member of the group":            {client{user: member, lineage: []process{{ID: 40}}}, "none"},
		"qemu's user outside its domains":  {client{user: qemu, lineage: []process{{ID: 40}}}, "none"},
		"a hidden process":                 {client{user: member, lineage: hidden(40)}, "unknown"},
		"a process in another namespace":   {client{user: member, lineage: hidden(0)}, "unknown"},
		"an unmapped user":                 {client{user: 65534, unmapped: true, lineage: []process{{ID: 40}}}, "unknown"},
		"root in another namespace":        {client{lineage: hidden(0)}, "none"},
		"a member below a hidden ancestor": {client{user: member, lineage: []process{{ID: 40}, {ID: 1, hidden: true}}}, "none"},
	} {
		d, found, err := n.domainOf(c.client)
		got := d.Name
		if err != nil {
			got = "unknown"
		} else if !found {
			got = "none"
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s: %v", name, got, c.want, err)
		}
	}
}

func TestControlGroupOfADomain(t *testing.T) {
	const scope = `/machine.slice/machine-qemu\x2d3\x2dweb.scope`
	for path, want := range map[string]string{
		scope + "/libvirt/emulator":                   scope,
		scope + `/machine-qemu\x2d4\x2ddb.scope`:      scope,
		"/machine/qemu-3-web.libvirt-qemu/emulator":   "/machine/qemu-3-web.libvirt-qemu",
		`/machine.slice/machine-lxc\x2d3\x2dc.scope`:  "",
		"/system.slice/libvirtd.service":              "",
		"/user.slice/user-1000.slice/session-1.scope": "",
	} {
		if got := domainCgroup([]procfs.Cgroup{{Path: path}, {Path: "/"}}); got != want {
			t.Errorf("%s: %q, want %q", path, got, want)
		}
	}
}

// hypervisor has libvirt's files in a folder, and a socket at which the test's own processes stand for qemus.
type hypervisor struct {
	*Host
	t        *testing.T
	listener net.Listener
}

func newHypervisor(t *testing.T) hypervisor {
	root, err := os.MkdirTemp("", "confine")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(root) })
	l, err := net.Listen("unix", root+"/nbd")
	must(t, errors.Join(err, os.MkdirAll(root+statusFolder, 0o755), os.Chmod(root, 0o755)))
	t.Cleanup(func() { _ = l.Close() })
	return hypervisor{&Host{Root: root}, t, l}
}

func (h hypervisor) definition(name string) string {
	return definition(name, h.listener.Addr().String(), "")
}

// launch writes what libvirt does before it runs qemu.
func (h hypervisor) launch(name string, id int) {
	write(h.t, h.path(statusFolder, name+".xml"), fmt.Sprintf("<domstatus pid='%d'>%s</domstatus>", id, h.definition(name)))
	write(h.t, h.path(statusFolder, name+".pid"), fmt.Sprint(id))
	must(h.t, os.Chmod(h.path(statusFolder, name+".pid"), 0o644))
}

const clientVariable = "TIDEMARK_TEST_CONFINE_CLIENT"

// TestMain is also the client, which connects and then waits for the end of its input.
func TestMain(m *testing.M) {
	network, address, isClient := strings.Cut(os.Getenv(clientVariable), " ")
	if !isClient {
		os.Exit(m.Run())
	}
	conn, err := net.Dial(network, address)
	if err != nil {
		panic(err)
	}
	_, _ = bufio.NewReader(os.Stdin).ReadByte()
	_ = conn.Close()
}

// connect starts a client, and returns the server's end of its connection.
func (h hypervisor) connect() (*exec.Cmd, net.Conn) {
	program, err := os.Executable()
	must(h.t, err)
	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), clientVariable+"="+h.listener.Addr().Network()+" "+h.listener.Addr().String())
	_, err = cmd.StdinPipe()
	must(h.t, errors.Join(err, cmd.Start()))
	conn, err := h.listener.Accept()
	must(h.t, err)
	h.t.Cleanup(func() { _, _, _ = cmd.Process.Kill(), cmd.Wait(), conn.Close() })
	return cmd, conn
}

// expect checks a client's access to an export, without waiting for a newer note.
func (h hypervisor) expect(conn net.Conn, export, want string) {
	h.t.Helper()
	ended, cancel := context.WithCancel(h.t.Context())
	cancel()
	if got := access(h.Scope(ended, conn), export); got != want {
		h.t.Errorf("%s: %s, want %s", export, got, want)
	}
}

// asGateway runs f on a thread that, like the gateway's user, cannot read libvirt's status files.
func (h hypervisor) asGateway(f func(hypervisor)) {
	if os.Geteuid() != 0 {
		h.t.Skip("SKIPPED: only root may act as another user")
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // so the thread ends with this goroutine
		if err := syscall.Setfsuid(65534); err != nil {
			h.t.Error(err)
		}
		f(hypervisor{&Host{Root: h.Root}, h.t, h.listener})
	}()
	<-done
}

func TestProcessesAreToldApart(t *testing.T) {
	h := newHypervisor(t)
	web, ofWeb := h.connect()
	db, ofDB := h.connect()
	h.expect(ofWeb, "vms/db/vda", "unconfined")
	h.launch("web", web.Process.Pid)
	h.launch("db", db.Process.Pid)
	h.expect(ofWeb, "vms/web/vda", "write")
	h.expect(ofWeb, "vms/db/vda", "refused")
	h.expect(ofDB, "vms/db/vda", "write")

	// A connection outlives its process.
	must(t, db.Process.Kill())
	_ = db.Wait()
	h.expect(ofDB, "vms/db/vda", "refused")
}

func TestChildOfAQemuIsConfined(t *testing.T) {
	h := newHypervisor(t)
	h.launch("web", os.Getpid())
	_, conn := h.connect()
	h.expect(conn, "vms/web/vda", "write")
	h.expect(conn, "vms/db/vda", "refused")
}

func TestGatewayWithoutPrivilegesFollowsAStart(t *testing.T) {
	h := newHypervisor(t)
	web, ofWeb := h.connect()
	db, ofDB := h.connect()
	h.launch("db", db.Process.Pid)
	h.asGateway(func(g hypervisor) { g.expect(ofDB, "vms/db/vda", "refused") }) // its disks are not noted

	defer syscall.Umask(syscall.Umask(0o077)) // that of the gateway's unit
	must(t, h.NoteStart(h.definition("web")))
	h.launch("web", web.Process.Pid)
	confined := func(g hypervisor) {
		g.expect(ofWeb, "vms/web/vda", "write")
		g.expect(ofWeb, "vms/db/vda", "refused")
		g.expect(ofDB, "vms/db/vda", "write")
		g.expect(ofDB, "vms/web/vda", "refused")
	}
	h.asGateway(confined)

	// Once its guest runs, a qemu gains nothing by writing to its pid file.
	must(t, h.Note())
	write(t, h.path(statusFolder, "web.pid"), fmt.Sprint(db.Process.Pid))
	write(t, h.path(statusFolder, "db.pid"), "")
	h.asGateway(confined)
}

func TestGrantEndsWithItsDomain(t *testing.T) {
	h := newHypervisor(t)
	web, conn := h.connect()
	image, err := ParseExport("vms/shared/data")
	must(t, err)
	write(t, h.path(GrantFile("uuid-web", image, false)), "")
	must(t, h.NoteStart(h.definition("web")))
	h.launch("web", web.Process.Pid)
	must(t, h.Note())
	h.expect(conn, "vms/shared/data", "write")

	must(t, h.NoteEnd(h.definition("web")))
	h.expect(conn, "vms/shared/data", "refused")
}

func TestDiskStaysWritableBelowASnapshot(t *testing.T) {
	h := newHypervisor(t)
	web, conn := h.connect()
	source := func(image string) string { return "<source protocol='nbd' name='vms/other/" + image + "'/>" }
	backedBy := func(image, more string) string { return "<backingStore>" + source(image) + more + "</backingStore>" }
	for _, chain := range []string{source("disk") + backedBy("base", ""), backedBy("disk", backedBy("base", ""))} {
		status := fmt.Sprintf("<domstatus pid='%d'>%s</domstatus>", web.Process.Pid, definition("web", "", "<devices><disk>"+chain+"</disk></devices>"))
		write(t, h.path(statusFolder, "web.xml"), status)
		must(t, h.Note())
	}
	d, _, err := h.domainAt(conn)
	must(t, err)
	want := []disk{{Export: "vms/other/disk", TCP: true}, {Export: "vms/other/base", TCP: true, ReadOnly: true}}
	if !slices.Equal(d.Disks, want) {
		t.Errorf("%+v", d.Disks)
	}
}

func TestFrozenWriterHoldsNoHookUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := Host{Root: t.TempDir()}
		must(t, errors.Join(os.MkdirAll(h.path(statusFolder), 0o755), h.Note()))
		frozen, err := os.Open(h.path(Folder))
		must(t, errors.Join(err, lockWithin(frozen, 0)))
		defer frozen.Close()
		if err := h.Note(); !errors.Is(err, syscall.EWOULDBLOCK) {
			t.Error(err)
		}
	})
}

func TestUnreadableNoteAdmitsNoClient(t *testing.T) {
	h := newHypervisor(t)
	_, conn := h.connect()
	must(t, os.MkdirAll(h.path(noteFile), 0o755))
	if scope := h.Scope(t.Context(), conn); !strings.Contains(access(scope, "vms/db/vda"), "are not known") {
		t.Errorf("the client gets: %s", access(scope, "vms/db/vda"))
	}
}

func TestNothingIsNotedBeforeLibvirtRuns(t *testing.T) {
	h := &Host{Root: t.TempDir()}
	must(t, h.Note())
	if left, _ := os.ReadDir(h.Root); len(left) > 0 {
		t.Errorf("it has made %v", left)
	}
}

func TestQemuIsConfinedOverTCP(t *testing.T) {
	h := newHypervisor(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	h.listener = l
	web, ofWeb := h.connect()
	_, ofOther := h.connect()
	h.launch("web", web.Process.Pid)
	h.expect(ofWeb, "vms/db/vda", "refused")
	h.expect(ofOther, "vms/db/vda", "unconfined")
	if h.Refuse(ofWeb) == nil || h.Refuse(ofOther) != nil {
		t.Errorf("qemu gets %v, and another process %v", h.Refuse(ofWeb), h.Refuse(ofOther))
	}
}

// A server without privileges cannot see the descriptors of root's qemu.
func TestSocketShowsItsControlGroup(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	_, conn := hypervisor{t: t, listener: l}.connect()
	socket, err := sockpeer.OfTCP(conn)
	must(t, err)
	groups, _ := os.ReadFile("/proc/self/cgroup")
	_, own, found := strings.Cut("\n"+strings.TrimSpace(string(groups)), "\n0::")
	mounted, _ := filepath.Glob("/sys/fs/cgroup/*/cgroup.controllers")
	if !found || len(mounted) == 0 {
		t.Skip("SKIPPED: this machine has no control groups of version 2")
	}
	if !(process{Cgroup: own}).hasCgroup(socket.Cgroup) || (process{Cgroup: own + "/other"}).hasCgroup(socket.Cgroup) {
		t.Errorf("the control group %d is not found in %s alone", socket.Cgroup, own)
	}
}
