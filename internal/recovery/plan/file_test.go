package plan

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"
)

func readText(t *testing.T, name, text string) (*Plan, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return Read(file)
}

func planOf(t *testing.T, toml string) *Plan {
	t.Helper()
	p, err := readText(t, "office.toml", toml)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func expect[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func expectError(t *testing.T, err error, part string) {
	t.Helper()
	if (err == nil) != (part == "") || err != nil && !strings.Contains(err.Error(), part) {
		t.Errorf("got the error %v, want %q", err, part)
	}
}

func TestPlansOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/plans.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```toml\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	smallest, fuller := planOf(t, blocks[0][1]), planOf(t, blocks[1][1])
	expect(t, smallest.At("west").Hypervisors, []string{LocalHypervisor})
	expect(t, fuller.At("east").Networks["br-west"], "br-east")
	expect(t, fuller.Order([]string{"vms/web", "vms/db", "vms/app"}), []Group{
		{Name: "databases", Guests: []string{"vms/db"}}, {Name: lastGroup, Guests: []string{"vms/app", "vms/web"}},
	})
	expect(t, fuller.CheckOf("vms/db", Failover).String(), "its agent answers, port 5432 is open")
	expect(t, fuller.CheckOf("vms/db", Failover).Timeout, 10*time.Minute)
	expect(t, fuller.CheckOf("vms/web", Failover).Timeout, defaultCheckTimeout)
}

func TestMachinesAndCPUsOfASite(t *testing.T) {
	const west = "scope = 'vms'\n[sites.west]\n"
	p := planOf(t, west+`machines = {"pc-q35-10.0" = "pc-q35-7.2"}`+"\ncpus.EPYC-Rome = 'host-model'")
	got := (&libvirtDriver{settings: p.At("west")}).options(true).Replace
	expect(t, got.Machines["pc-q35-10.0"]+" "+got.CPUs["EPYC-Rome"], "pc-q35-7.2 host-model")
	_, err := readText(t, "p.toml", west+"machines.pc-q35-10.0 = 'q35'")
	expectError(t, err, "needs quotes")
	_, err = readText(t, "p.toml", west+"cpus.EPYC = 'qemu64,+aes'")
	expectError(t, err, "write one name")
}

func TestYAMLAsPeopleSaveIt(t *testing.T) {
	got, err := readText(t, "office.YML", "\ufeff---\r\nScope: vms/prod/...\r\ngroups:\r\n- guests: [007, no, prod/büro]\r\nstop: {power_off: yes}\r\n"+
		"guests:\r\n  007: &ssh {port: 22}\r\n  no: {<<: *ssh, timeout: 2 minutes}\r\n---\r\n")
	if err != nil {
		t.Fatal(err)
	}
	want := planOf(t, `scope = "vms/prod/..."
		groups = [{guests = ["vms/prod/007", "no", "büro"]}]
		stop.power-off = true
		guests = {007 = {port = 22}, no = {port = ":22", timeout = "2m"}}`)
	got.File = want.File
	expect(t, got, want)
}

func TestMistakesAreNamed(t *testing.T) {
	const scope = "scope = 'vms'\n"
	for text, want := range map[string]string{
		"name = 'x'":                                   "scope is missing",
		"scope = vms":                                  "p.toml:1",
		"scope\u00a0= 'vms'":                           "no-break space",
		scope + "sites.west.hypervisor = 'x'":          "sites.west.hypervisor: unknown key (did you mean hypervisors?)",
		scope + "sites.west.hypervisors = 'hv1'":       "libvirt URI",
		scope + "sites.a.hypervisors = 'qemu+ssh://h'": "libvirt URI",
		scope + "sites.west.networks.br0.10 = 'x'":     "needs quotes",
		scope + "groups = [{guests = ['a', 'vms/a']}]": "vms/a is in group 1, and again",
		scope + "groups = [{name = 'empty'}]":          "groups[1]: a group needs guests",
		scope + "check.port = 70000":                   "check.port",
		scope + "check.timeout = 30":                   "check.timeout",
		scope + "check.timeout = '0s'":                 "longer than 0",
		scope + "check = 'agent'":                      "expected keys",
		scope + "hooks.after-start = ''":               "value is missing",
		"scope = 'vms/a'\nguests.b.agent = true":       "no directory within the scope",
		scope + "guests = {a = {}, 'vms/a' = {}}":      "two sections",
	} {
		_, err := readText(t, "p.toml", text)
		expectError(t, err, want)
	}
	for text, want := range map[string]string{"scope: a\nscope: b": "already", "scope: a\n---\nscope: b": "second document", "- a": "expected keys"} {
		_, err := readText(t, "p.yaml", text)
		expectError(t, err, want)
	}
}

func TestPartStaysWithinThePlan(t *testing.T) {
	p := planOf(t, `scope = "vms/prod/..."`)
	for text, want := range map[string]string{"db": "vms/prod/db", "vms/prod/db": "vms/prod/db", "vms/prod/a/...": "vms/prod/a/..."} {
		got, err := p.Part(text)
		expectError(t, err, "")
		expect(t, got.String(), want)
	}
	_, err := p.Part("vms/test/db")
	expectError(t, err, "within the scope")
}
