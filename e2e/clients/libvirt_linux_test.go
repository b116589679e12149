//go:build medium || long

package clients_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"tidemark/deploy"
	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// TestLibvirtDisk has libvirt's qemu driver, embedded in virsh, check deploy/libvirt/disk.xml against its schema and
// translate it. qemu is to get what the recipe gives it that TestGuest boots.
func TestLibvirtDisk(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	harness.Need(t, "virsh", "virt-qemu-run", "qemu-system-x86_64") // the second comes with the driver
	disk := string(harness.FileOf(t, filepath.Join(harness.DeployFolder, "libvirt/disk.xml")))
	if _, element, _ := strings.Cut(disk, "\n"); !harness.Contains(string(harness.FileOf(t, "../../docs/guides/separate-hosts.md")), element) {
		t.Error("docs/guides/separate-hosts.md shows another disk")
	}
	socket, err := deploy.ReadUnit(filepath.Join(harness.DeployFolder, "systemd"), "tidemark-gateway.socket")
	if got := socket.Get("Socket", "ListenStream"); err != nil || got != harness.UnitSocket {
		t.Errorf("the unit listens on %q, the recipes connect to %s (%v)", got, harness.UnitSocket, err)
	}

	dir := harness.ShortDir(t)
	virsh := []string{"-i", "PATH=" + os.Getenv("PATH"), "HOME=" + dir, "virsh", "--connect", "qemu:///embed?root=" + dir + "/libvirt"}
	if os.Getuid() == 0 { // for root the driver wants the users of a whole installation
		const unprivileged = 65534
		if err := os.Chown(dir, unprivileged, unprivileged); err != nil {
			t.Fatal(err)
		}
		virsh = append([]string{"setpriv", fmt.Sprint("--reuid=", unprivileged), fmt.Sprint("--regid=", unprivileged), "--clear-groups", "env"}, virsh...)
	}
	define := func(disk string) (string, error) {
		domain := "<domain type='qemu'><name>db</name><memory>262144</memory><os><type arch='x86_64'>hvm</type></os><devices>" + disk + "</devices></domain>"
		if err := os.WriteFile(filepath.Join(dir, "db.xml"), []byte(domain), 0o644); err != nil {
			t.Fatal(err)
		}
		return harness.TryTool(t, dir, "env", append(virsh, "define --validate db.xml")...)
	}
	if out, _ := define(strings.Replace(disk, "error_policy", "eror_policy", 1)); !harness.Contains(out, "failed to validate") {
		t.Errorf("a misspelt attribute is not noticed: %s", out)
	}
	if out, err := define(disk); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	native := harness.RunTool(t, dir, "env", append(virsh, "domxml-to-native qemu-argv --domain db")...)

	given := map[string]bool{}
	for _, argument := range regexp.MustCompile(`-(?:blockdev|device) '(.*?)'`).FindAllStringSubmatch(native, -1) {
		var options map[string]any
		if err := json.Unmarshal([]byte(argument[1]), &options); err != nil {
			t.Fatal(err)
		}
		flatten(given, "", options)
	}
	for _, argument := range harness.Recipe(t, "qemu-system-x86_64", harness.UnitSocket) {
		for option := range strings.SplitSeq(argument, ",") {
			name, _, _ := strings.Cut(option, "=")
			if name[0] != '-' && name != "node-name" && name != "drive" && !given[option] { // libvirt names the nodes
				t.Errorf("libvirt does not give qemu %s: %s", option, native)
			}
		}
	}
}

// flatten notes options in JSON as qemu's command line has them: server.type=unix.
func flatten(into map[string]bool, prefix string, options map[string]any) {
	for name, value := range options {
		if inner, ok := value.(map[string]any); ok {
			flatten(into, prefix+name+".", inner)
		} else {
			into[fmt.Sprint(prefix, name, "=", value)] = true
		}
	}
}
