//go:build medium || long

package access_test

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/otheruser"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// asOtherUser runs a program as an ordinary account.
func asOtherUser(t *testing.T, command ...string) (string, error) {
	t.Helper()
	return harness.TryTool(t, "/", "setpriv", append([]string{"--reuid=65534", "--regid=65534", "--clear-groups", "env", "-i", "HOME=/nonexistent"}, command...)...)
}

// readableFolder returns a folder with copies of files, by their new names, that every user can read and run.
func readableFolder(t *testing.T, files map[string]string) string {
	dir := harness.ShortDir(t)
	for name, from := range files {
		harness.RunTool(t, dir, "install", "-m", "755", from, name)
	}
	harness.RunTool(t, dir, "chmod", "755", ".")
	return dir
}

func namesTheWayIn(text string) bool {
	return strings.Contains(text, otheruser.Named) && strings.Contains(text, "--allow-group")
}

func expectRefusalLogged(t *testing.T, p *harness.Process) {
	t.Helper()
	if log, err := os.ReadFile(p.Log); err != nil || !namesTheWayIn(string(log)) {
		t.Errorf("%s has not logged the refusal: %v\n%s", p.Name, err, p.LastWords())
	}
}

// tunnel forwards connections to an address as the ordinary account, as sshd does for its user.
func tunnel(t *testing.T, to string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	dialer := otheruser.Dialer(t)
	go func() {
		for near, err := l.Accept(); err == nil; near, err = l.Accept() {
			far, err := dialer.Dial("tcp", to)
			if err != nil {
				near.Close()
				continue
			}
			go func() { io.Copy(near, far); near.Close() }()
			go func() { io.Copy(far, near); far.Close() }()
		}
	}()
	return l.Addr().String()
}

// Each kind of NBD server refuses another user's qemu and tunnel, until the operator names a group of that user.
func TestOtherUsersGetNoDisk(t *testing.T) {
	tier.Medium(t)
	otheruser.Need(t)
	harness.Need(t, "qemu-io")
	t.Parallel()
	vault := harness.NewVault(t)
	east := harness.StartSite(t, "east", vault.Flag())
	east.Must("pool", "create", "vms")
	east.Must("image", "create", "vms/db/vda", "--size", "1MiB")
	east.Must(harness.InVault("init")...)
	east.BackUpToVault("vms/db")

	serve := func(flags ...string) func(*testing.T, ...string) *harness.Process {
		return func(t *testing.T, more ...string) *harness.Process {
			s := harness.StartSite(t, "west", slices.Concat(flags, more)...)
			s.Must("pool", "create", "vms")
			s.Must("image", "create", "vms/db/vda", "--size", "1MiB")
			return s.Process
		}
	}
	for name, c := range map[string]struct {
		export string
		start  func(*testing.T, ...string) *harness.Process
	}{
		"serve":           {"vms/db/vda", serve()},
		"serve with keys": {"vms/db/vda", serve("--listen", "127.0.0.2")},
		"gateway": {"vms/db/vda", func(t *testing.T, flags ...string) *harness.Process {
			return harness.StartGateway(t, []string{east.URL()}, flags...).Process
		}},
		"backup serve": {"vms/db/vda@latest", func(t *testing.T, flags ...string) *harness.Process {
			return harness.ServeBackups(t, vault.File, flags...).Process
		}},
	} {
		for _, flag := range []string{"", "--allow-group=" + otheruser.Group, "--insecure"} {
			t.Run(name+" "+flag, func(t *testing.T) {
				address := sitetest.FreeAddress(t)
				server := c.start(t, strings.Fields("--nbd "+address+" "+flag)...)
				read := func(at string) []string {
					return []string{"-r", "-f", "raw", "-c", "read -P 0 0 4k", "nbd://" + at + "/" + c.export}
				}
				harness.RunTool(t, "/", "qemu-io", read(address)...)

				direct, directErr := asOtherUser(t, append([]string{"qemu-io"}, read(address)...)...)
				forwarded, forwardedErr := harness.TryTool(t, "/", "qemu-io", read(tunnel(t, address))...)
				if flag != "" {
					if directErr != nil || forwardedErr != nil {
						t.Errorf("an admitted user is refused:\n%s%s", direct, forwarded)
					}
					return
				}
				if directErr == nil || forwardedErr == nil || !namesTheWayIn(direct) || !namesTheWayIn(forwarded) {
					t.Errorf("another user is not refused with a reason:\n%s%s", direct, forwarded)
				}
				expectRefusalLogged(t, server)
			})
		}
	}
}

func TestOtherUsersRunNoCommand(t *testing.T) {
	tier.Medium(t)
	otheruser.Need(t)
	t.Parallel()
	program := filepath.Join(readableFolder(t, map[string]string{"tidemark": harness.Program}), "tidemark")
	s := harness.StartSite(t, "east")
	command := []string{program, "--nats-url", s.URL(), "pool", "create", "vms"}

	out, err := asOtherUser(t, command...)
	if harness.CodeOf(t, err) != 5 || !namesTheWayIn(out) || strings.Contains(out, "--creds") {
		t.Errorf("%v: %s", err, out)
	}
	expectRefusalLogged(t, s.Process)
	tunnelled := []string{"--nats-url", "nats://" + tunnel(t, s.NATS), "pool", "list"}
	if r := harness.RunCommand(t, nil, tunnelled...); r.Code != 5 || !namesTheWayIn(r.Stderr) {
		t.Error(r)
	}

	s.Terminate()
	s.Flags = []string{"--auth"}
	s.Start()
	if r := harness.RunCommand(t, nil, append(tunnelled, "--creds", filepath.Join(s.Data(), "operator.nk"))...); r.Code != 0 {
		t.Errorf("with a key: %s", r)
	}

	s.Terminate()
	s.Flags = []string{"--allow-group", otheruser.Group}
	s.Start()
	if out, err := asOtherUser(t, command...); err != nil {
		t.Errorf("a member of the group: %v: %s", err, out)
	}
	if r := harness.RunCommand(t, nil, tunnelled...); r.Code != 0 {
		t.Errorf("through a member's tunnel: %s", r)
	}
}

func TestStatusNotesThatQemuIsAdmitted(t *testing.T) {
	tier.Medium(t)
	otheruser.Need(t)
	t.Parallel()
	accounts := t.TempDir()
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(accounts, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("passwd", "libvirt-qemu:x:64055:64055::/:/bin/false\n")
	write("group", "kvm:x:900:libvirt-qemu\nstaff:x:901:\n")
	withAccounts := []string{"unshare", "--mount", "sh", "-ec", `mount --bind "$0/passwd" /etc/passwd; mount --bind "$0/group" /etc/group; exec "$@"`, accounts}
	openThroughGateway := func(url, image string, flags ...string) {
		g := harness.NewGateway(t, []string{url}, append(flags, "--allow-group", "kvm")...)
		g.Within = withAccounts
		g.Start()
		g.Dial(image)
	}

	s := harness.NewSite(t, "east", "--allow-group", "staff")
	s.Within = withAccounts
	s.Start()
	s.Must("pool", "create", "vms")
	s.Must("image", "create", "vms/db/vda", "--size", "1MiB")
	expect := func(want ...string) {
		t.Helper()
		harness.Await(t, harness.WaitTimeout, "the note", func() error {
			got := harness.Query[struct {
				AdmitQemu []string `json:"admit_qemu"`
			}](s, "status").AdmitQemu
			return harness.Unless(slices.Equal(got, want), "%q", got)
		})
		if out := s.Must("status"); strings.Contains(out, "guests are not confined") != (len(want) > 0) {
			t.Errorf("with %q: %s", want, out)
		}
	}
	openThroughGateway(s.URL(), "vms/db/vda") // it has no TCP listener
	expect()

	s.Must("image", "create", "vms/web/vda", "--size", "1MiB")
	openThroughGateway(s.URL(), "vms/web/vda", "--name", "g", "--nbd", sitetest.FreeAddress(t))
	expect("gateway g")

	write("group", "staff:x:901:libvirt-qemu\n") // a new member needs no restart
	expect("gateway g", "node east-1")
}

// The user of another machine cannot be told, so its right is a client certificate.
func TestRemoteNBDNeedsClientCertificates(t *testing.T) {
	tier.Medium(t)
	harness.Need(t, "nbdinfo")
	t.Parallel()
	cable := harness.NewCable(t)
	cert, key := harness.Certify(t, net.ParseIP(cable.OwnAddress(0)))
	address := net.JoinHostPort(cable.OwnAddress(0), "10809")
	s := harness.NewSite(t, "east", "--nbd", address, "--nbd-tls-cert", cert, "--nbd-tls-key", key)
	if code := s.Launch().ExitCode(t); code != 2 || !strings.Contains(s.LastWords(), "--nbd-tls-client-ca") {
		t.Fatalf("exit code %d: %s", code, s.LastWords())
	}

	s.Flags = append(s.Flags, "--nbd-tls-client-ca", cert)
	s.Start()
	s.Must("pool", "create", "vms")
	s.Must("image", "create", "vms/db/vda", "--size", "1MiB")
	size := func(files map[string]string) (string, error) {
		uri := "nbds://" + address + "/vms/db/vda?tls-certificates=" + readableFolder(t, files)
		return harness.TryTool(t, "/", "ip", "netns", "exec", cable.Spaces[0], "nbdinfo", "--size", uri)
	}
	if out, err := size(map[string]string{"ca-cert.pem": cert, "client-cert.pem": cert, "client-key.pem": key}); out != "1048576\n" {
		t.Errorf("with a certificate: %v: %s", err, out)
	}
	if out, err := size(map[string]string{"ca-cert.pem": cert}); err == nil {
		t.Errorf("without a certificate: %s", out)
	}
}
