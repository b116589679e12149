//nolint:revive // go-libvirt names and documents these methods
package libvirt

import (
	"errors"
	"io"
	"os"
	"path"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"
)

// A storage pool is a folder of the host. Its name is that folder, so the daemon need not remember it.

func (c *Client) StoragePoolCreateXML(text string, flags libvirt.StoragePoolCreateFlags) (libvirt.StoragePool, error) {
	return ask(c, func(*Daemon) (libvirt.StoragePool, error) {
		var pool libvirtxml.StoragePool
		err := pool.Unmarshal(text)
		if err == nil && flags&libvirt.StoragePoolCreateWithBuild != 0 {
			err = os.MkdirAll(pool.Target.Path, 0o711)
		}
		if err == nil {
			_, err = os.ReadDir(pool.Target.Path)
		}
		if err != nil {
			return libvirt.StoragePool{}, failure(libvirt.ErrSystemError, "cannot open directory '%s': %v", pool.Target.Path, errors.Unwrap(err))
		}
		return libvirt.StoragePool{Name: pool.Target.Path}, nil
	})
}

func (*Client) StoragePoolLookupByTargetPath(folder string) (libvirt.StoragePool, error) {
	return libvirt.StoragePool{}, failure(libvirt.ErrNoStoragePool, "no storage pool with matching target path '%s'", folder)
}

func (c *Client) StoragePoolListAllVolumes(pool libvirt.StoragePool, _ int32, _ uint32) ([]libvirt.StorageVol, uint32, error) {
	volumes, err := ask(c, func(*Daemon) (volumes []libvirt.StorageVol, _ error) {
		entries, err := os.ReadDir(pool.Name)
		for _, e := range entries {
			volumes = append(volumes, volumeOf(pool, e.Name()))
		}
		return volumes, err
	})
	return volumes, uint32(len(volumes)), err
}

func volumeOf(pool libvirt.StoragePool, name string) libvirt.StorageVol {
	return libvirt.StorageVol{Pool: pool.Name, Name: name, Key: path.Join(pool.Name, name)}
}

func (c *Client) StorageVolLookupByName(pool libvirt.StoragePool, name string) (libvirt.StorageVol, error) {
	return ask(c, func(*Daemon) (libvirt.StorageVol, error) {
		volume := volumeOf(pool, name)
		if _, err := os.Stat(volume.Key); err != nil {
			return volume, failure(libvirt.ErrNoStorageVol, "no storage vol with matching name '%s'", name)
		}
		return volume, nil
	})
}

// StorageVolCreateXML syncs the new file, as libvirt does.
func (c *Client) StorageVolCreateXML(pool libvirt.StoragePool, text string, _ libvirt.StorageVolCreateFlags) (libvirt.StorageVol, error) {
	return ask(c, func(*Daemon) (libvirt.StorageVol, error) {
		var described libvirtxml.StorageVolume
		if err := described.Unmarshal(text); err != nil {
			return libvirt.StorageVol{}, err
		}
		volume := volumeOf(pool, described.Name)
		f, err := os.Create(volume.Key)
		if err != nil {
			return volume, err
		}
		return volume, errors.Join(f.Sync(), f.Close())
	})
}

func (c *Client) StorageVolDelete(volume libvirt.StorageVol, _ libvirt.StorageVolDeleteFlags) error {
	return c.call(func(*Daemon) error { return os.Remove(volume.Key) })
}

func (c *Client) StorageVolDownload(volume libvirt.StorageVol, to io.Writer, _, length uint64, _ libvirt.StorageVolDownloadFlags) error {
	data, err := ask(c, func(*Daemon) ([]byte, error) { return os.ReadFile(volume.Key) })
	if err == nil {
		_, err = to.Write(data[:min(uint64(len(data)), length)])
	}
	return err
}
