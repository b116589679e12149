package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestNeedrestartSparesUnitsThatWouldRefuseAClient(t *testing.T) {
	perl, err := exec.LookPath("perl")
	if err != nil {
		t.Skip("SKIPPED: needrestart's settings need perl")
	}
	// It prints the units that needrestart would restart.
	const needrestart = `use strict; my %nrconf;
		eval do { local (@ARGV, $/) = 'needrestart/tidemark.conf'; <> =~ s{/run/libvirt}{$ENV{PATH}}gr } or die $@;
		for my $unit (@ARGV) { print "$unit " unless grep { $unit =~ /$_/ && !$nrconf{override_rc}->{$_} } keys %{$nrconf{override_rc}} }`
	for answer, want := range map[string]string{
		"true":                         "tidemark-node@a.service tidemark-node@ab.service own.service",
		"echo tidemark-node@a.service": "tidemark-node@ab.service own.service",
		"echo own.service; echo tidemark-node@ab.service": "tidemark-node@a.service",
		"exit 1": "own.service",
		"domain": "own.service",
	} {
		bin := t.TempDir()
		if answer == "domain" { // it runs, and is not noted; bin also stands for /run/libvirt
			answer = "true"
			if err := os.CopyFS(bin, fstest.MapFS{"qemu/web.xml": {}}); err != nil {
				t.Fatal(err)
			}
		}
		if err := os.WriteFile(filepath.Join(bin, "tidemark"), []byte("#!/bin/sh\n"+answer+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), perl, "-e", needrestart,
			"tidemark-gateway.service", "tidemark-node@a.service", "tidemark-node@ab.service", "own.service")
		cmd.Env = []string{"PATH=" + bin}
		if out, err := cmd.CombinedOutput(); err != nil || strings.TrimSpace(string(out)) != want {
			t.Errorf("after %q it restarts %q, want %q: %v", answer, out, want, err)
		}
	}
}
