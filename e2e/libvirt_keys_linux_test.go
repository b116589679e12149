package e2e_test

import (
	"path/filepath"
	"strings"
	"testing"
)

// A hypervisor needs no operator's key.
func TestLibvirtCommandsWorkWithInvitedKeys(t *testing.T) {
	needLibvirt(t)
	s := startSite(t, "east", "--auth")
	s.creds = filepath.Join(s.data(), "operator.nk")
	s.must("pool", "create", "vms")
	h := newLibvirtHost(t, "hv", s)
	h.gateway.flags = append(h.gateway.flags, "--creds", filepath.Join(s.data(), "gateway.nk"))
	h.boot()
	as := func(role string, lines ...string) {
		key := h.write(role+".nk", string(s.invite(t, role).Seed))
		h.shell("chmod 600 " + key)
		for _, line := range lines {
			r := h.run(s, append(strings.Fields(line), "--creds", key)...)
			h.check(unless(r.code == 0 && !contains(r.stderr, "tidemark.api."), "as %s: %s", role, r))
		}
	}
	h.define(libvirtDomain{name: "web"})
	h.virsh("start", "web")
	as("driver", "guest protect web vms/web", "guest list")
	h.virsh("desc", "web", "--config", "changed")
	h.virsh("destroy", "web")
	plan := h.write("vms.toml", "scope = 'vms'\n"+checkOfCopy)
	as("drill", "drill --plan "+plan, "drill list")
	as("driver", "guest sync", "guest start vms/web")
	as("drill", "plan check "+plan)
	as("driver", "guest release web --to /var/lib/libvirt/images")
	if r := h.run(s, "guest", "list", "--creds", s.creds); !contains(r.stdout, "released") || contains(r.stderr, "guest protect") {
		t.Errorf("want a released guest, and no warning: %s", r)
	}
}
