package kvmsetup

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

func TestExitCodes(t *testing.T) {
	for line, want := range map[string]int{
		"--help": 0, "-h site": 0, "": exitUsage, "site east": exitUsage, "pair --replace vms": exitUsage, "pair vms a b": exitUsage,
		"notify a b c": exitUsage, "site east east": exitFailed, "step use_urls east": exitFailed,
	} {
		notRoot := setup{out: io.Discard, messages: io.Discard}
		if code := notRoot.main(t.Context(), words(line)); code != want {
			t.Errorf("%q exits with %d, not %d", line, code, want)
		}
	}
}

func TestSite(t *testing.T) {
	n := newNetwork(t)
	n.blank("west")
	east := n.blank("east")
	east.fails("site ../east east", "the site's name")
	east.fails("site east 'east example'", "not a host's name")
	east.fails("site east unknown", "cannot resolve unknown")
	east.fails("site east west", "cannot listen at west")
	if left, _ := os.ReadDir(east.root); len(left) > 0 {
		t.Errorf("the refusals have left %v", left)
	}
	east.refuses = "connect east:4222"
	if r := east.fails("site east east", "does not listen"); r.out != "" {
		t.Error(r.out)
	}
	east.refuses = ""
	contains(t, east.must("site east east").out, "site east listens at east\n")
	if got := east.file("/etc/tidemark/east.env"); got != "\nTIDEMARK_LISTEN=east\n" {
		t.Errorf("the settings are %q", got)
	}
	east.fails("site north east", "runs the site east already")
	east.fails("site east east:4333", "has another TIDEMARK_LISTEN")
	east.put("/etc/tidemark/east.env", "TIDEMARK_LISTEN=\"east\"\r\n")
	east.must("site east east")
	east.put("/etc/tidemark/east.env", "")
	east.fails("site east east", "runs without TIDEMARK_LISTEN")
}

func TestGatewayStaysWhereItWasPut(t *testing.T) {
	const dropIn = "/etc/systemd/system/tidemark-gateway.service.d/in-site.conf"
	east := newNetwork(t).install("east", "east")
	contains(t, east.file(dropIn), "TIDEMARK_GATEWAY_IN_SITE=true")
	east.put("/var/lib/tidemark/east/data", "")
	east.guests = []string{"web", "old db"}
	contains(t, east.must("gateway apart").messages, "tidemark guest reload web 'old db'")
	east.must("site east east")
	if east.file(dropIn) != "" {
		t.Error("the gateway is back in the site")
	}
	east.fails("gateway elsewhere", "write in-site or apart")
}

func TestPair(t *testing.T) {
	n := newNetwork(t)
	east, west := n.install("east", "::1"), n.install("west", "west")
	r := west.must("pair 'more; vms' root@[::1]:2222")
	const want = `west follows pool more; vms of east
the gateway at east knows both sites
the gateway at west knows both sites
west has a key for drills
west reaches east with the context east
`
	if r.out != want || r.messages != "" {
		t.Errorf("%+v", r)
	}
	contains(t, strings.Join(west.ssh, " "), "-l root -p 2222 -- ::1 ")
	for _, h := range []*fakeHost{east, west} {
		contains(t, h.file(gatewaySettings), "TIDEMARK_GATEWAY_CONTEXT=east,west\n")
		contains(t, h.file("/etc/systemd/system/tidemark-gateway.socket.d/qemu.conf"), "SocketUser=user-107\n")
		if !h.selinux {
			t.Errorf("%s has no SELinux module", h.name)
		}
	}
	before := east.state() + west.state()
	east.guests = []string{"web"}
	contains(t, west.must("pair 'more; vms' root@[::1]:2222").messages, "at ::1,", "tidemark guest reload web")
	west.fails("pair a/b root@[::1]", "a/b")
	west.fails("pair vms root@west", "both sites are called west")
	west.refuses = "ssh"
	west.fails("pair vms root@[::1]:2222", "'ssh -p 2222 root@::1' must log in as root")
	if after := east.state() + west.state(); after != before || slices.Contains(east.restarted, gatewayUnit) {
		t.Errorf("was %s\nis  %s\nafter restarts of %v", before, after, east.restarted)
	}
}

func TestPairPrintsOnlyWhatItHasChecked(t *testing.T) {
	for check, claim := range map[string]string{
		"mirror available":                      "west follows",
		"--context east dir list":               "the gateway at west",
		"is-active " + gatewayUnit:              "the gateway at west",
		"--context drill":                       "key for drills",
		"/root/.config tidemark --context east": "west reaches east",
	} {
		_, west := paired(t)
		west.refuses = check
		r := west.setup("", "pair", "vms", "root@east")
		if onlyWarns := claim == "west reaches east"; strings.Contains(r.out, claim) || r.messages == "" || (r.code == 0) != onlyWarns {
			t.Errorf("without %s: %+v", check, r)
		}
	}
}

func TestPairRenewsARevokedKey(t *testing.T) {
	east, west := paired(t)
	east.keys = nil
	west.must("pair vms root@east")
	checkPaired(t, east, west, "vms")
}

func TestPairLeavesAnotherGatewayAlone(t *testing.T) {
	east, west := paired(t)
	east.put(gatewaySettings, "TIDEMARK_GATEWAY_CONTEXT=east,north\n")
	west.fails("pair vms root@east", "the gateway at east runs with other settings")
}

func TestAppArmorRules(t *testing.T) {
	const profile = "libvirt-01234567-89ab-cdef-0123-456789abcdef"
	for include, rules := range map[string]string{
		"include <local/abstractions/libvirt-qemu>":       "/etc/apparmor.d/local/abstractions/libvirt-qemu",
		"include if exists <abstractions/libvirt-qemu.d>": "/etc/apparmor.d/abstractions/libvirt-qemu.d/tidemark",
	} {
		east := newNetwork(t).install("east", "east")
		east.put("/etc/apparmor.d/abstractions/libvirt-qemu", include)
		east.put("/sys/kernel/security/apparmor/profiles", "libvirtd (enforce)\n"+profile+" (enforce)\n"+profile+"//passt (enforce)\n")
		east.must("step start_gateway east")
		if want := []string{"/etc/apparmor.d/libvirt/" + profile, watcherUnit}; !slices.Equal(east.restarted, want) {
			t.Errorf("reloaded: %v", east.restarted)
		}
		east.must("step start_gateway east")
		if got := east.file(rules); got != "\n/run/tidemark-gateway/nbd rw,\n" {
			t.Errorf("%s has %q", rules, got)
		}
	}
}

func TestNotify(t *testing.T) {
	east, west := paired(t)
	east.restarted, west.restarted = nil, nil
	west.fails("notify https://n https://w root@east https://w", "a heartbeat of its own")
	west.fails("notify https://n https://w https://e root@east", "write root@HOST before")
	west.fails("notify https://n https://w root@west https://e", "is this host")
	west.fails("notify https://n https://w root@east wrong", "at east")
	east.put("/etc/tidemark/east.env", "TIDEMARK_HEARTBEAT=https://own\n")
	west.fails("notify https://n https://w root@east https://e", "has another TIDEMARK_HEARTBEAT")
	if len(east.restarted)+len(west.restarted) > 0 {
		t.Fatalf("refusals have restarted %v and %v", east.restarted, west.restarted)
	}
	east.put("/etc/tidemark/east.env", "")
	west.put("/receiver", "https://n\n")
	east.guests, west.guestsError = []string{"web"}, errors.New("libvirt is down")
	r := west.must("notify @" + west.root + "/receiver https://w ssh://root@east https://e")
	contains(t, r.messages, "at east, a restart of the gateway would give I/O errors to web", "at west, it is not known")
	contains(t, r.out, "sent from west", "sent from east")
	contains(t, east.file("/etc/tidemark/east.env"), "TIDEMARK_NOTIFY=@/etc/tidemark/east.notify\n", "TIDEMARK_HEARTBEAT=@/etc/tidemark/east.heartbeat\n")
	if got := east.file("/etc/tidemark/east.notify") + east.file("/etc/tidemark/east.heartbeat"); got != "https://n\nhttps://e\n" {
		t.Errorf("east has %q", got)
	}
	if info, err := os.Stat(filepath.Join(east.root, "/etc/tidemark/east.notify")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the URLs are not private: %v", err)
	}
	west.refuses = "notify test"
	if r := west.setup("", words("notify https://n https://w")...); r.code == 0 {
		t.Error("a failed test passes")
	}
}

func TestNotifyRestartsNoSiteThatHasTheGatewayOfAnExposedGuest(t *testing.T) {
	east, west := paired(t)
	east.restarted, west.restarted = nil, nil
	east.guests = []string{"web"}
	east.put("/var/lib/tidemark-gateway/site.sock", "a socket")
	west.fails("notify https://n https://w root@east https://e", "I/O errors to web")
	if len(east.restarted)+len(west.restarted) > 0 {
		t.Errorf("it has restarted %v and %v", east.restarted, west.restarted)
	}
}

func TestUnknownStepNamesTheUpgrade(t *testing.T) {
	east := newNetwork(t).install("east", "east")
	if r := east.setup("", "step", "site_name"); r.code != exitUnknown || !strings.Contains(r.messages, "upgrade it through 0.6.0") {
		t.Errorf("%+v", r)
	}
}

func TestThisMachine(t *testing.T) {
	var m thisMachine
	if r := m.run(t.Context(), "in", "sh", "-c", "cat; echo message >&2; exit 3"); r != (result{"in", "message\n", 3}) {
		t.Errorf("%+v", r)
	}
	if r := m.run(t.Context(), "", filepath.Join(t.TempDir(), "missing")); r.code != exitUnknown {
		t.Errorf("%+v", r)
	}
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := errors.Join(m.canListen(t.Context(), "127.0.0.1"), m.awaitListener(t.Context(), l.Addr().String())); err != nil {
		t.Error(err)
	}
}
