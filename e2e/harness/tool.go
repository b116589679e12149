package harness

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// toolPackages names the Debian package of each program that is not ours.
func toolPackages() map[string]string {
	return map[string]string{
		"qemu-img": "qemu-utils", "qemu-io": "qemu-utils",
		"qemu-nbd": "qemu-utils", "nbdinfo": "libnbd-bin", "nbdcopy": "libnbd-bin",
		"nbdkit": "nbdkit", "nbd-client": "nbd-client", "fio": "fio",
		"mkfs.ext4": "e2fsprogs", "e2fsck": "e2fsprogs", "debugfs": "e2fsprogs",
		"ip": "iproute2", "ss": "iproute2", "chromium": "chromium",
		"qemu-storage-daemon": "qemu-system-common", "qemu-system-x86_64": "qemu-system-x86",
		"age": "age", "zstd": "zstd", "jq": "jq", "script": "bsdutils",
		"mkfs.xfs": "xfsprogs", "xfs_repair": "xfsprogs", "nbdfuse": "libnbd-bin", "blkdiscard": "util-linux", "losetup": "mount",
		"fsfreeze": "util-linux", "dumpe2fs": "e2fsprogs", "partx": "util-linux", "fusermount3": "fuse3",
		"docker": "docker.io", "dockerd": "docker.io", "sqlite3": "sqlite3", "busybox": "busybox-static",
		"virsh": "libvirt-clients", "virt-qemu-run": "libvirt-daemon-driver-qemu",
		"libvirtd": "libvirt-daemon", "swtpm_setup": "swtpm-tools", "dnsmasq": "dnsmasq-base", "qemu-ga": "qemu-guest-agent",
		"syslinux": "syslinux", "mcopy": "mtools", "mkfs.vfat": "dosfstools", "ssh": "openssh-client", "dropbear": "dropbear-bin",
	}
}

// Need skips the test if a program is missing. In CI it fails the test, because a skip would go unnoticed.
func Need(t *testing.T, tools ...string) {
	t.Helper()
	for _, tool := range tools {
		if _, err := ToolPath(tool); err == nil {
			continue
		}
		tier.Missing(t, fmt.Sprintf("%s is missing: install the Debian package %s", tool, toolPackages()[tool]))
	}
}

func ToolPath(tool string) (string, error) {
	path, err := exec.LookPath(tool)
	if err != nil {
		path, err = exec.LookPath("/usr/sbin/" + tool)
	}
	return path, err
}

// TryTool runs a program and returns all that it printed.
func TryTool(t *testing.T, dir, tool string, args ...string) (string, error) {
	t.Helper()
	path, err := ToolPath(tool)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*WaitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		t.Fatalf("%s %s hangs: %s", tool, strings.Join(args, " "), out)
	}
	return string(out), err
}

// RunTool runs a program that is to succeed.
func RunTool(t *testing.T, dir, tool string, args ...string) string {
	t.Helper()
	out, err := TryTool(t, dir, tool, args...)
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", tool, strings.Join(args, " "), err, out)
	}
	return out
}

// SameFile fails the test unless two files are equal.
func SameFile(t *testing.T, a, b string) {
	t.Helper()
	x, err := os.ReadFile(a)
	if err != nil {
		t.Fatal(err)
	}
	y, err := os.ReadFile(b)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(x, y) {
		t.Errorf("%s and %s differ (%d and %d bytes)", filepath.Base(a), filepath.Base(b), len(x), len(y))
	}
}

// ScriptAt has a script send its commands to a site.
func ScriptAt(script string, s *Site) string {
	return strings.ReplaceAll(script, "tidemark ", fmt.Sprintf("'%s' --nats-url %s --timeout 60s ", s.Program(), s.URL()))
}

func (s *Site) QemuIO(t *testing.T, image string, commands ...string) {
	t.Helper()
	args := []string{"-f", "raw", "-d", "unmap", s.URI(image)}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	RunTool(t, "", "qemu-io", args...)
}
