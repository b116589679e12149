package diskspace

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestFilesystemsThatShareSpace(t *testing.T) {
	const ext4, btrfs = unix.EXT4_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC
	for name, c := range map[string]struct {
		a, b Filesystem
		want bool
	}{
		"one disk, with a quota": {Filesystem{1, ext4, 9 << 30}, Filesystem{1, ext4, 1 << 30}, true},
		"two equal disks":        {Filesystem{1, ext4, 9 << 30}, Filesystem{2, ext4, 9 << 30}, false},
		"subvolumes":             {Filesystem{1, btrfs, 9 << 30}, Filesystem{2, btrfs, 9<<30 - 4096}, true},
		"datasets":               {Filesystem{1, zfsMagic, 9 << 30}, Filesystem{2, zfsMagic, 9<<30 + 4096}, true},
		"two pools":              {Filesystem{1, zfsMagic, 9 << 30}, Filesystem{2, zfsMagic, 8 << 30}, false},
	} {
		if got := c.a.shares(c.b); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
