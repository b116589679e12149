package sshsigner

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLoginForwardsNothing(t *testing.T) {
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "ssh"), []byte("#!/bin/sh\n"+`printf '{"site":"%s"}\n' "$*"`), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	s := Signer{Login: "root@[::1]:2222"}
	defer s.Close()
	h, err := s.Hello()
	for _, option := range []string{"-oForwardAgent=no", "-oForwardX11=no", "-oClearAllForwardings=yes", "-l root -p 2222 -- ::1 tidemark access sign"} {
		if err != nil || !strings.Contains(h.Site, option) {
			t.Errorf("ssh %s lacks %s: %v", h.Site, option, err)
		}
	}
}
