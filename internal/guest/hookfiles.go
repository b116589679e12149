package guest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"tidemark/internal/base/privatefile"
	"tidemark/internal/base/vfs"
)

// localFiles are the files of this machine, below a root that only tests set.
type localFiles string

func (root localFiles) path(file string) string { return filepath.Join(string(root), file) }

func (root localFiles) List(_ context.Context, folder string) ([]string, error) {
	return vfs.OS().ReadDir(root.path(folder))
}

// Read returns up to most bytes of a file. It refuses a symbolic link, because the folders of firmware state belong to
// the users of qemu and swtpm, which could point a link at any file.
func (root localFiles) Read(_ context.Context, file string, most int64) ([]byte, error) {
	f, err := os.OpenFile(root.path(file), os.O_RDONLY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(f, most))
	return data, errors.Join(err, f.Close())
}

func (root localFiles) Touch(_ context.Context, file string) error { return root.write(file, nil) }

func (root localFiles) Remove(_ context.Context, file string) error {
	if err := os.Remove(root.path(file)); err != nil {
		return err
	}
	return vfs.OS().SyncDir(filepath.Dir(root.path(file)))
}

// write replaces a file atomically and durably, and creates its folder if needed. Only the caller's user may read the
// file. That suffices for firmware files, because libvirt changes their owner when it starts the guest.
func (root localFiles) write(file string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(root.path(file)), 0o711); err != nil {
		return err
	}
	return privatefile.Replace(root.path(file), string(data))
}

func (root localFiles) exists(file string) bool {
	_, err := os.Lstat(root.path(file))
	return err == nil
}

// awaitsMigration reports whether a domain's qemu was started to receive a guest.
func (root localFiles) awaitsMigration(d domain) (bool, error) {
	pid, err := os.ReadFile(root.path("/run/libvirt/qemu/" + d.Name + ".pid"))
	if err != nil {
		return false, err
	}
	line, err := os.ReadFile(root.path("/proc/" + strings.TrimSpace(string(pid)) + "/cmdline"))
	return bytes.Contains(line, []byte("\x00-incoming\x00")), err
}
