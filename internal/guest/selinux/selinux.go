// Package selinux lets libvirt run the hook, and qemu connect to the gateway's socket, on a host with SELinux.
//
// It loads the policy module in tidemark.cil, which stays loaded across reboots. The package's script postremove
// unloads it.
package selinux

import (
	"bytes"
	"context"
	_ "embed" // the module
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const (
	// moduleFile also names the module.
	moduleFile = "tidemark.cil"
	// The module labels these.
	gatewayFolder = "/run/tidemark-gateway"
	hookFile      = "/etc/libvirt/hooks/qemu.d/tidemark"

	enforceFile = "sys/fs/selinux/enforce"
	contextFile = "proc/self/attr/current"
)

//go:embed tidemark.cil
var module []byte

// Load loads the module, or replaces it, and relabels the gateway's folder. That takes some seconds, and disturbs no
// connection. It does nothing where SELinux is off. A permissive host gets the module, because it may enforce later.
func Load(ctx context.Context) error { return load(ctx, os.DirFS("/"), runTool) }

// Enforcing reports whether SELinux denies what its policy does not allow.
func Enforcing() bool { return modeOf(os.DirFS("/")) == enforcing }

type mode int

const (
	off mode = iota
	permissive
	enforcing
)

func modeOf(root fs.FS) mode {
	enforce, err := fs.ReadFile(root, enforceFile)
	if err != nil {
		return off
	}
	// Every process has this context while the kernel has no policy, as after SELINUX=disabled.
	own, err := fs.ReadFile(root, contextFile)
	if err == nil && strings.TrimRight(string(own), "\x00\n") == "kernel" {
		return off
	}
	if strings.TrimSpace(string(enforce)) == "0" {
		return permissive
	}
	return enforcing
}

func load(ctx context.Context, root fs.FS, run func(ctx context.Context, tool string, args ...string) error) error {
	if modeOf(root) == off {
		return nil
	}
	folder, err := os.MkdirTemp("", "tidemark-selinux-")
	if err != nil {
		return fmt.Errorf("write the SELinux module: %w", err)
	}
	defer func() { _ = os.RemoveAll(folder) }() // semodule keeps a copy
	file := filepath.Join(folder, moduleFile)
	if err := os.WriteFile(file, module, 0o600); err != nil {
		return fmt.Errorf("write the SELinux module: %w", err)
	}
	if err := run(ctx, "semodule", "-i", file); err != nil {
		return fmt.Errorf("load the SELinux module that admits qemu to the gateway: %w", err)
	}
	// With -i, restorecon ignores a folder that does not exist yet. systemd labels the folder when it creates it.
	if err := run(ctx, "restorecon", "-R", "-i", gatewayFolder, hookFile); err != nil {
		return fmt.Errorf("give %s and %s their SELinux labels: %w", gatewayFolder, hookFile, err)
	}
	return nil
}

func runTool(ctx context.Context, tool string, args ...string) error {
	out, err := exec.CommandContext(ctx, tool, args...).CombinedOutput()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return fmt.Errorf("%w: install the package policycoreutils", err)
	case err != nil:
		return fmt.Errorf("%s: %w: %s", tool, err, bytes.TrimSpace(out))
	}
	return nil
}
