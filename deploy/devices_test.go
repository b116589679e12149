package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tidemark/deploy"
	"tidemark/internal/device"
)

// A mounted file system must outlast a restart of any unit, and be unmounted before its gateway stops.
func TestDeviceUnitsLeaveTheirHelpersAlone(t *testing.T) {
	root := systemRoot(t)
	for _, name := range []string{"tidemark-map@.service", "tidemark-devices.service"} {
		u, err := deploy.ReadUnit(unitFolder, name)
		if err != nil {
			t.Fatal(err)
		}
		words, err := u.Command(map[string]string{"I": "vms/db/disk0"}, map[string]string{"TIDEMARK_MAP_FLAGS": "--read-only"})
		if err == nil {
			err = accepts(t, slices.DeleteFunc(words[1:], func(word string) bool { return word == "--" })...)
		}
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if u.Get("Service", "KillMode") != "process" || u.Get("Service", "PrivateDevices")+u.Get("Unit", "Requires")+u.Get("Service", "RuntimeDirectory") != "" ||
			!strings.Contains(u.Get("Unit", "After"), "tidemark-gateway.service") {
			t.Errorf("%s can take a device away, or cannot make one", name)
		}
		instance := strings.Replace(name, "@.", "@vms-db-disk0.", 1)
		if out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "verify", "--root="+root, "--man=no", instance)); err != nil || out != "" {
			t.Errorf("verify %s: %v\n%s", name, err, out)
		}
	}
}

// Units stop in reverse order, and only through units that are active.
func TestDevicesStopBeforeASiteOnTheirHost(t *testing.T) {
	const target = "tidemark-devices-pre.target"
	var names []string
	for name, u := range units(t) {
		if names = append(names, installed(name)); !slices.Contains(u.All("Unit", "Before"), target) {
			t.Errorf("%s may stop while a device is mounted", name)
		}
	}
	for name, first := range map[string]string{
		"tidemark-map@.service": target, "tidemark-devices.service": target, "tidemark-docker-plugin.service": "tidemark-devices.service",
		"tidemark-map-shutdown.service": target,
	} {
		u, err := deploy.ReadUnit(unitFolder, name)
		if err != nil || !strings.Contains(u.Get("Unit", "Wants"), first) || !strings.Contains(u.Get("Unit", "After"), first) {
			t.Errorf("%s does not want and follow %s (%v)", name, first, err)
		}
		names = append(names, installed(name))
	}
	root := systemRoot(t)
	all := "[Unit]\nWants=remote-fs.target " + strings.Join(names, " ") + "\n" // one transaction, in which a cycle shows
	if err := os.WriteFile(filepath.Join(root, "etc/systemd/system/all.target"), []byte(all), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "verify", "--root="+root, "--man=no", "all.target")); err != nil || out != "" {
		t.Errorf("verify: %v\n%s", err, out)
	}
}

func TestDeviceDefaultsAreThoseOfTheUnits(t *testing.T) {
	socket, err := deploy.ReadUnit(unitFolder, gatewaySocket)
	if got := socket.Get("Socket", "ListenStream"); err != nil || got != device.GatewayDefault {
		t.Errorf("the gateway listens on %q (%v)", got, err)
	}
	if rules, err := os.ReadFile("udev/59-tidemark.rules"); err != nil || !strings.Contains(string(rules), device.StateDefault+"/udev/%k") {
		t.Errorf("udev does not read the devices' links (%v)", err)
	}
}
