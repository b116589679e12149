//go:build medium || long

package libvirt_test

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/e2e/harness"
)

const (
	kvmGuide       = "guides/kvm.md"
	kvmGuideReload = "## Reload the guests"
)

// TestKVMGuideIsShort counts each command up to the working alerts, also those that share a line.
func TestKVMGuideIsShort(t *testing.T) {
	page, count := harness.PageBefore(t, kvmGuide, kvmGuideReload), 0
	for _, step := range harness.PageSteps(page) {
		for _, command := range strings.FieldsFunc(step.Commands, func(r rune) bool { return strings.ContainsRune("\n;|&", r) }) {
			if !strings.HasPrefix(command, "#") {
				count++
			}
		}
	}
	if claim := fmt.Sprint(count, " commands"); count > 12 || !harness.Contains(page, claim) || !harness.Contains(harness.TextOf("../../README.md"), claim) {
		t.Errorf("the guide takes %s: it and the README must say so, and 12 are the limit", claim)
	}
}

// TestLibvirtSetup: neither a mistake nor a repetition changes what tidemark-kvm-setup has set up.
func TestLibvirtSetup(t *testing.T) {
	t.Parallel()
	p := bootLibvirtPair(t)
	p.follow(harness.PageBefore(t, kvmGuide, "## Protect the guests"))
	const show = "tidemark access list; cat /etc/tidemark/*.env"
	before := p.east.shell(show) + p.west.shell(show)
	for args, want := range map[string]string{
		"site west":                      "NAME ADDRESS",
		"site ../west west.example.org":  "the site's name",
		"site west 'west example'":       "not a host's name",
		"site north west.example.org":    "runs the site west already",
		"site west 127.0.0.2":            "has another TIDEMARK_LISTEN",
		"pair vms root@127.0.0.1":        "must log in as root",
		"site west east.example.org":     "cannot listen at east.example.org",
		"pair a/b root@east.example.org": "a/b",
	} {
		if out, err := p.west.tryShell("tidemark-kvm-setup " + args); err == nil || !harness.Contains(out, want) {
			t.Errorf("%s: want a failure with %q, got %v: %s", args, want, err, out)
		}
	}
	p.west.shell(`tidemark-kvm-setup site west west.example.org
		tidemark-kvm-setup pair vms root@east.example.org
		tidemark-kvm-setup pair --replace vms ssh://root@east.example.org:22
		tidemark-kvm-setup pair 'more; vms' root@east.example.org`)
	if after := p.east.shell(show) + p.west.shell(show); after != before {
		t.Errorf("keys and settings were\n%s\nand are\n%s", before, after)
	}
}
