package hypervisor

import (
	"testing"

	"libvirt.org/go/libvirtxml"
)

func TestConfinement(t *testing.T) {
	const (
		dac     = `<secmodel><model>dac</model><baselabel type='kvm'>+107:+36</baselabel></secmodel>`
		selinux = `<secmodel><model>selinux</model><baselabel type='kvm'>system_u:system_r:svirt_t:s0</baselabel></secmodel>`
	)
	own := []libvirtxml.DomainSecLabel{{Model: "dac", Label: "web:kvm"}, {Model: "selinux", Label: "system_u:system_r:svirt_t:s0:c1"}}
	for _, c := range []struct {
		models string
		own    []libvirtxml.DomainSecLabel
		want   Confinement
	}{
		{selinux + dac, nil, Confinement{User: "107", SELinux: true}},
		{selinux + dac, own, Confinement{User: "web", SELinux: true}},
		{`<secmodel><model>apparmor</model></secmodel>` + dac, nil, Confinement{User: "107", AppArmor: true}},
		{`<secmodel><model>none</model></secmodel>`, nil, Confinement{}},
	} {
		if got, err := confinementOf("<capabilities><host>"+c.models+"</host></capabilities>", c.own); err != nil || got != c.want {
			t.Errorf("%s: %+v, %v", c.models, got, err)
		}
	}
}
