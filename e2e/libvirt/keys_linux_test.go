//go:build medium || long

package libvirt_test

import (
	"path/filepath"
	"strings"
	"testing"

	"tidemark/e2e/harness"
)

// A hypervisor needs no operator's key.
func TestLibvirtCommandsWorkWithInvitedKeys(t *testing.T) {
	t.Parallel()
	needLibvirt(t)
	s := harness.StartSite(t, "east", "--auth")
	s.Creds = filepath.Join(s.Data(), "operator.nk")
	s.Must("pool", "create", "vms")
	h := newLibvirtHost(t, "hv", s)
	h.gateway.Flags = append(h.gateway.Flags, "--creds", filepath.Join(s.Data(), "gateway.nk"))
	h.boot()
	as := func(role string, lines ...string) {
		key := h.write(role+".nk", string(s.Invite(t, role).Seed))
		h.shell("chmod 600 " + key)
		for _, line := range lines {
			r := h.run(s, append(strings.Fields(line), "--creds", key)...)
			h.check(harness.Unless(r.Code == 0 && !harness.Contains(r.Stderr, "tidemark.api."), "as %s: %s", role, r))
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
	if r := h.run(s, "guest", "list", "--creds", s.Creds); !harness.Contains(r.Stdout, "released") || harness.Contains(r.Stderr, "guest protect") {
		t.Errorf("want a released guest, and no warning: %s", r)
	}
}
