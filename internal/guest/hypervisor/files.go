package hypervisor

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"time"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
)

const (
	// poolPrefix begins the names of the transient storage pools of [Files].
	poolPrefix = "tidemark-files-"
	// A folder can have only one pool, so another command may create, refresh or end it at any time.
	poolAttempts      = 12
	poolRetryInterval = 40 * time.Millisecond
)

// Files reaches small files of a host, also of a remote one, as the volumes of a storage pool on their folder.
type Files struct{ conn *Conn }

// Files returns the host's files.
func (c *Conn) Files() Files { return Files{c} }

// List returns the names of a folder's files, or [fs.ErrNotExist].
func (f Files) List(ctx context.Context, folder string) ([]string, error) {
	return inPool(ctx, f.conn, folder, 0, func(pool libvirt.StoragePool) ([]string, error) {
		volumes, _, err := f.conn.rpc.StoragePoolListAllVolumes(pool, 1, 0)
		return lists.Map(volumes, func(v libvirt.StorageVol) string { return v.Name }), err
	})
}

// Read returns up to most bytes of a file, or [fs.ErrNotExist].
func (f Files) Read(ctx context.Context, file string, most int64) ([]byte, error) {
	return inPool(ctx, f.conn, path.Dir(file), 0, func(pool libvirt.StoragePool) ([]byte, error) {
		volume, err := f.conn.rpc.StorageVolLookupByName(pool, path.Base(file))
		if err != nil {
			return nil, err
		}
		var data bytes.Buffer
		err = f.conn.rpc.StorageVolDownload(volume, &data, 0, uint64(most), 0)
		return data.Bytes(), err
	})
}

// Touch creates an empty file, and its folder, unless it exists.
func (f Files) Touch(ctx context.Context, file string) error {
	empty := &libvirtxml.StorageVolume{Name: path.Base(file), Capacity: &libvirtxml.StorageVolumeSize{}}
	xml, err := empty.Marshal()
	if err != nil {
		return err
	}
	create := func(pool libvirt.StoragePool) (libvirt.StorageVol, error) {
		if volume, err := f.conn.rpc.StorageVolLookupByName(pool, path.Base(file)); err == nil {
			return volume, nil
		}
		return f.conn.rpc.StorageVolCreateXML(pool, xml, 0)
	}
	_, err = inPool(ctx, f.conn, path.Dir(file), libvirt.StoragePoolCreateWithBuild, create)
	return err
}

// Remove removes a file, or returns [fs.ErrNotExist].
func (f Files) Remove(ctx context.Context, file string) error {
	_, err := inPool(ctx, f.conn, path.Dir(file), 0, func(pool libvirt.StoragePool) (libvirt.StorageVol, error) {
		volume, err := f.conn.rpc.StorageVolLookupByName(pool, path.Base(file))
		if err != nil {
			return volume, err
		}
		return volume, f.conn.rpc.StorageVolDelete(volume, 0)
	})
	return err
}

// inPool calls use with a libvirt storage pool whose volumes are the files in a folder of the host. Afterwards it stops
// the pool, if this package has created it. A folder can have only one pool, which another command may be using or
// stopping, so inPool tries again after a failure. A missing file or folder gives [fs.ErrNotExist].
func inPool[T any](
	ctx context.Context, c *Conn, folder string, flags libvirt.StoragePoolCreateFlags, use func(libvirt.StoragePool) (T, error),
) (T, error) {
	return call(ctx, c, func() (value T, err error) {
		c.pools.Lock()
		defer c.pools.Unlock()
		for attempt := 1; ; attempt++ {
			var pool libvirt.StoragePool
			if pool, err = c.openPool(folder, flags); err == nil {
				value, err = use(pool)
			}
			if strings.HasPrefix(pool.Name, poolPrefix) {
				_ = c.rpc.StoragePoolDestroy(pool) // this removes no file, and the next use tries again
			}
			switch {
			case err == nil:
				return value, nil
			case hasCode(err, libvirt.ErrNoStorageVol), isMissingFolder(err, folder):
				return value, fs.ErrNotExist
			case attempt == poolAttempts || !sleepBeforeRetry(ctx, attempt):
				return value, fmt.Errorf("use %s through libvirt's storage driver: %w", folder, err)
			}
		}
	})
}

// sleepBeforeRetry waits after a failed attempt to use a pool, and returns false if ctx has ended.
func sleepBeforeRetry(ctx context.Context, attempt int) bool {
	return wait.Sleep(ctx, wait.Jitter(time.Duration(attempt)*poolRetryInterval))
}

// isMissingFolder reports whether libvirt's error means that a folder does not exist. It cannot rely on the wording,
// because libvirt translates its messages. Instead it accepts any system error that names the folder itself, and no
// file in it. libvirt opens the folder as root, so such an error has no other likely cause.
func isMissingFolder(err error, folder string) bool {
	if !hasCode(err, libvirt.ErrSystemError) {
		return false
	}
	return strings.Contains(err.Error(), folder) && !strings.Contains(err.Error(), folder+"/")
}

// openPool creates a transient libvirt storage pool on a folder. A folder can have only one pool, so if the creation
// fails, it refreshes and returns the folder's existing pool. For example, virt-manager makes a pool of the folder of
// UEFI variables.
func (c *Conn) openPool(folder string, flags libvirt.StoragePoolCreateFlags) (libvirt.StoragePool, error) {
	digest := sha256.Sum256([]byte(folder))
	description := &libvirtxml.StoragePool{
		Type: "dir", Name: fmt.Sprintf("%s%x", poolPrefix, digest[:6]), Target: &libvirtxml.StoragePoolTarget{Path: folder},
	}
	xml, err := description.Marshal()
	if err != nil {
		return libvirt.StoragePool{}, err
	}
	pool, err := c.rpc.StoragePoolCreateXML(xml, flags)
	if err != nil {
		if existing, err := c.rpc.StoragePoolLookupByTargetPath(folder); err == nil {
			return existing, c.rpc.StoragePoolRefresh(existing, 0)
		}
	}
	return pool, err
}
