package hypervisor

import (
	"context"
	"strings"

	"libvirt.org/go/libvirtxml"
)

// Confinement is what limits a domain's qemu.
type Confinement struct {
	// User is a name or a number, or empty if libvirt does not say.
	User string
	// SELinux and AppArmor say whether libvirt uses them.
	SELinux, AppArmor bool
}

// Confinement returns how the host runs a domain that has these security labels.
func (c *Conn) Confinement(ctx context.Context, own []libvirtxml.DomainSecLabel) (Confinement, error) {
	xml, err := call(ctx, c, c.rpc.ConnectGetCapabilities)
	if err != nil {
		return Confinement{}, err
	}
	return confinementOf(xml, own)
}

// confinementOf reads the host's security models from its capabilities. A user in the domain's own labels overrides the
// host's.
func confinementOf(capabilities string, own []libvirtxml.DomainSecLabel) (c Confinement, err error) {
	var caps libvirtxml.Caps
	if err := caps.Unmarshal(capabilities); err != nil {
		return c, err
	}
	var owner string // USER:GROUP, where a number begins with +
	for _, model := range caps.Host.SecModel {
		c.SELinux = c.SELinux || model.Name == "selinux"
		c.AppArmor = c.AppArmor || model.Name == "apparmor"
		if model.Name == "dac" && len(model.Labels) > 0 {
			owner = model.Labels[0].Value
		}
	}
	for _, label := range own {
		if label.Model == "dac" && label.Label != "" {
			owner = label.Label
		}
	}
	c.User, _, _ = strings.Cut(strings.TrimPrefix(owner, "+"), ":")
	return c, nil
}
