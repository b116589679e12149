package kvmsetup

import (
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"tidemark/internal/device"
)

const (
	gatewayUnit = "tidemark-gateway.service"
	socketUnit  = "tidemark-gateway.socket"
	watcherUnit = "tidemark-guest-watch.service"
	syncUnit    = "tidemark-guest-sync.timer"

	gatewaySettings = settingsFolder + "/tidemark.env"
	contextVariable = "TIDEMARK_GATEWAY_CONTEXT"
)

// Where the gateway runs.
const (
	inSite = "in-site"
	apart  = "apart"
)

func (h host) isActive(ctx context.Context, unit string) bool {
	return h.do(ctx, "systemctl", "--quiet", "is-active", unit) == nil
}

// chooseGateway implements `tidemark-kvm-setup gateway`. It sets whether this host's gateway runs inside its site's
// process (in-site) or in its own (apart), from the next restart on.
func (s setup) chooseGateway(ctx context.Context, place string) error {
	if place != inSite && place != apart {
		return fmt.Errorf("write in-site or apart, not '%s'", place)
	}
	own, err := s.here().site(ctx)
	if err != nil {
		return fmt.Errorf("this host's site does not run (%w)", err)
	}
	if !own.isActive(ctx, siteUnit(own.Name)) {
		return fmt.Errorf("this is only for a site that runs as tidemark-site@%s", own.Name)
	}
	if err := s.placeGateway(ctx, place, own.Name); err != nil {
		return err
	}
	s.nameExposed(ctx)
	s.sayf("this applies from the next boot, or after: systemctl restart tidemark-site@%s tidemark-gateway", own.Name)
	return nil
}

// placeGateway writes the systemd drop-ins that run the gateway inside its site's process, or removes them if place is
// apart. The drop-ins configure that with environment variables.
func (s setup) placeGateway(ctx context.Context, place, siteName string) error {
	dropIns := []struct{ unit, text string }{
		{siteUnit(siteName), "[Service]\nStateDirectory=tidemark-gateway\nEnvironment=TIDEMARK_HOST_GATEWAY=" + gatewayData + "\n"},
		{gatewayUnit, "[Service]\nEnvironment=TIDEMARK_GATEWAY_IN_SITE=true\n"},
	}
	for _, dropIn := range dropIns {
		file := unitsFolder + "/" + dropIn.unit + ".d/in-site.conf"
		if place == inSite {
			if err := s.write(file, dropIn.text); err != nil {
				return err
			}
		} else if err := os.Remove(s.path(file)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return s.here().do(ctx, "systemctl", "daemon-reload")
}

// startGateway sets up and starts this host's gateway, the watcher of its guests, and the timer for `guest sync`.
// contexts names the stored logins of the gateway's sites, with commas between them. It never restarts a running
// gateway, because that would disconnect the gateway's clients.
func (s setup) startGateway(ctx context.Context, contexts string) error {
	here := s.here()
	named, err := s.variable(gatewaySettings, contextVariable)
	if err != nil {
		return err
	}
	running := here.isActive(ctx, gatewayUnit)
	if running {
		s.nameExposed(ctx)
	}
	if running && named != contexts {
		return fmt.Errorf("the gateway at %s runs with other settings: shut its guests down, and stop its socket and service", s.hostname)
	}

	if err := s.setVariable(gatewaySettings, contextVariable, contexts); err != nil {
		return err
	}
	if err := here.giveKeysToGateway(ctx); err != nil {
		return err
	}
	if err := s.admitQEMU(ctx); err != nil {
		return err
	}
	if err := here.do(ctx, "systemctl", "enable", "--now", socketUnit, gatewayUnit, syncUnit, watcherUnit); err != nil {
		return err
	}
	return here.do(ctx, "systemctl", "restart", watcherUnit) // it reads the contexts only when it starts
}

// admitQEMU lets qemu connect to the gateway's socket. It makes qemu's user the socket's owner, and allows the access
// in SELinux and AppArmor. Adding that user to a group would not do, because a running qemu gets no new groups.
func (s setup) admitQEMU(ctx context.Context) error {
	here := s.here()
	capabilities := here.run(ctx, "", "virsh", "--connect", "qemu:///system", "capabilities")
	if err := here.failure(capabilities); err != nil {
		return err
	}
	id, err := qemuUserID(capabilities.out)
	if err != nil {
		return fmt.Errorf("at %s: read libvirt's capabilities: %w", s.hostname, err)
	}
	user := here.run(ctx, "", "id", "-nu", id)
	if err := here.failure(user); err != nil {
		return err
	}

	dropIn := unitsFolder + "/" + socketUnit + ".d/qemu.conf"
	if err := s.write(dropIn, "[Socket]\nSocketUser="+lastLine(user.out)+"\n"); err != nil {
		return err
	}
	if err := here.do(ctx, "systemctl", "daemon-reload"); err != nil {
		return err
	}
	if err := s.machine.loadSELinux(ctx); err != nil {
		return fmt.Errorf("at %s: %w", s.hostname, err)
	}
	return s.allowInAppArmor(ctx)
}

// qemuUserID returns the number of the user that libvirt gives to qemu. Without the security model dac, that is root.
func qemuUserID(capabilities string) (string, error) {
	var parsed struct {
		Models []struct {
			Name   string   `xml:"model"`
			Labels []string `xml:"baselabel"` // +USER:+GROUP, for each type of domain
		} `xml:"host>secmodel"`
	}
	if err := xml.Unmarshal([]byte(capabilities), &parsed); err != nil {
		return "", err
	}
	for _, model := range parsed.Models {
		if model.Name == "dac" && len(model.Labels) > 0 {
			user, _, _ := strings.Cut(model.Labels[0], ":")
			return strings.TrimPrefix(user, "+"), nil
		}
	}
	return "0", nil
}

var guestProfile = regexp.MustCompile(`(?m)^libvirt-[0-9a-f-]{36}`)

// allowInAppArmor adds the gateway's socket to libvirt's AppArmor rules for qemu, if the host has such rules. It then
// reloads the profiles of running guests, so that they get the rule too.
func (s setup) allowInAppArmor(ctx context.Context) error {
	const shipped = "/etc/apparmor.d/abstractions/libvirt-qemu"
	if !s.exists(shipped) {
		return nil
	}
	text, err := s.read(shipped)
	if err != nil {
		return err
	}
	rules := "/etc/apparmor.d/local/abstractions/libvirt-qemu"
	if strings.Contains(text, "libvirt-qemu.d") { // the shipped rules include a folder of further rules
		rules = shipped + ".d/tidemark"
	}
	if err := s.addLine(rules, device.GatewayDefault+" rw,"); err != nil {
		return err
	}

	// In a container this file may be unreadable. AppArmor confines no guests there, so no profile needs a reload.
	loaded, _ := s.read("/sys/kernel/security/apparmor/profiles")
	profiles := guestProfile.FindAllString(loaded, -1)
	slices.Sort(profiles)
	for _, profile := range slices.Compact(profiles) {
		if err := s.here().do(ctx, "apparmor_parser", "--replace", "--skip-cache", "/etc/apparmor.d/libvirt/"+profile); err != nil {
			return err
		}
	}
	return nil
}
