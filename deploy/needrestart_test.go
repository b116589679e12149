package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestNeedrestartSparesUnitsWhoseRestartWouldDoHarm(t *testing.T) {
	perl, err := exec.LookPath("perl")
	if err != nil {
		t.Skip("SKIPPED: needrestart's settings need perl")
	}
	// It prints the units that needrestart would restart.
	const needrestart = `use strict; my %nrconf;
		eval do { local (@ARGV, $/) = 'needrestart/tidemark.conf'; <> =~ s{/run/libvirt|/var/lib}{$ENV{PATH}/files}gr } or die $@;
		for my $unit (@ARGV) { print "$unit " unless grep { $unit =~ /$_/ && !$nrconf{override_rc}->{$_} } keys %{$nrconf{override_rc}} }`
	const nodes, site = "tidemark-node@a.service tidemark-node@ab.service ", "tidemark-site@a.service "
	const inSite, exposed = "tidemark-gateway/site.sock", "tidemark/separate"
	for _, c := range []struct {
		refusals string
		files    fstest.MapFS // in /run/libvirt and /var/lib
		want     string
	}{
		{"true", nil, nodes + site + "own.service"},
		{"echo tidemark-node@a.service", nil, "tidemark-node@ab.service " + site + "own.service"},
		{"echo own.service; echo tidemark-node@ab.service", nil, "tidemark-node@a.service tidemark-site@a.service"},
		{"exit 1", nil, "own.service"},
		{"true", fstest.MapFS{"qemu/web.xml": {}}, "own.service"}, // a domain runs, and is not noted
		{"true", fstest.MapFS{inSite: {}}, nodes + site + "own.service"},
		{"true", fstest.MapFS{inSite: {}, exposed: {}}, nodes + "own.service"},
	} {
		bin := t.TempDir()
		if err := os.CopyFS(filepath.Join(bin, "files"), c.files); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(bin, "tidemark"), []byte("#!/bin/sh\n"+c.refusals+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		units := strings.Fields("tidemark-gateway.service " + nodes + site + "own.service")
		cmd := exec.CommandContext(t.Context(), perl, append([]string{"-e", needrestart}, units...)...)
		cmd.Env = []string{"PATH=" + bin}
		if out, err := cmd.CombinedOutput(); err != nil || strings.TrimSpace(string(out)) != c.want {
			t.Errorf("after %q and with %v it restarts %q, want %q: %v", c.refusals, c.files, out, c.want, err)
		}
	}
}
