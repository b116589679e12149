package deploy_test

import (
	"os"
	"os/exec"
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
			u.Get("Unit", "After") != "tidemark-gateway.service" {
			t.Errorf("%s can take a device away, or cannot make one", name)
		}
		instance := strings.Replace(name, "@.", "@vms-db-disk0.", 1)
		if out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "verify", "--root="+root, "--man=no", instance)); err != nil || out != "" {
			t.Errorf("verify %s: %v\n%s", name, err, out)
		}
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
