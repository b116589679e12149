package hypervisor

import (
	"context"
	"maps"
	"path"

	"github.com/digitalocean/go-libvirt"

	"tidemark/internal/base/vfs"
)

// Sizes returns the size of each of the files, by path, and leaves out files that do not exist. For a qcow2 file, it
// returns the virtual size.
func (f Files) Sizes(ctx context.Context, files []string) (map[string]uint64, error) {
	folders := map[string][]string{}
	sizes := map[string]uint64{}
	for _, file := range files {
		folders[path.Dir(file)] = append(folders[path.Dir(file)], file)
	}
	for folder, files := range folders {
		found, err := inPool(ctx, f.conn, folder, 0, func(pool libvirt.StoragePool) (map[string]uint64, error) {
			return f.sizesIn(pool, files)
		})
		if vfs.IgnoreMissing(err) != nil {
			return nil, err
		}
		maps.Copy(sizes, found)
	}
	return sizes, nil
}

func (f Files) sizesIn(pool libvirt.StoragePool, files []string) (map[string]uint64, error) {
	sizes := map[string]uint64{}
	for _, file := range files {
		volume, err := f.conn.rpc.StorageVolLookupByName(pool, path.Base(file))
		if err == nil {
			_, sizes[file], _, err = f.conn.rpc.StorageVolGetInfo(volume)
		}
		if err != nil && !hasCode(err, libvirt.ErrNoStorageVol) {
			return nil, err
		}
	}
	return sizes, nil
}
