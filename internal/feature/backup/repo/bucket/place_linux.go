package bucket

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"tidemark/internal/feature/backup/repo"
)

// placeOf identifies a folder. Its device and inode do not suffice: disks that take turns get the same device, and
// those that were set up alike have the same inodes. So the time of its birth counts too, and for copies of a whole disk
// the ID of the mount, which Linux never reuses from 6.8 on.
func placeOf(dir string, byInode bool) (repo.Place, error) {
	const wanted = unix.STATX_INO | unix.STATX_BTIME | unix.STATX_MNT_ID | unix.STATX_MNT_ID_UNIQUE
	var s unix.Statx_t
	var err error = unix.EINTR
	for errors.Is(err, unix.EINTR) {
		err = unix.Statx(unix.AT_FDCWD, dir, 0, wanted, &s)
	}
	if err != nil {
		return repo.Place{}, &fs.PathError{Op: "stat", Path: dir, Err: err}
	}
	if !byInode {
		s.Ino = 0
	}
	if s.Mask&unix.STATX_BTIME == 0 {
		s.Btime = unix.StatxTimestamp{}
	}
	return repo.Place{
		Folder: fmt.Sprintf("-%d-%d.%d", s.Ino, s.Btime.Sec, s.Btime.Nsec),
		Mount:  fmt.Sprintf("%d:%d-%d", s.Dev_major, s.Dev_minor, s.Mnt_id),
	}, nil
}

// keepsInodes reports whether the inode number of a folder lasts. Some filesystems make one up whenever the kernel
// loads the folder into its cache.
func keepsInodes(dir string) bool {
	var s unix.Statfs_t
	if unix.Statfs(dir, &s) != nil {
		return true
	}
	switch uint32(s.Type) {
	case unix.MSDOS_SUPER_MAGIC, unix.EXFAT_SUPER_MAGIC, unix.FUSE_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC:
		return false
	}
	return true
}

// Automounted implements [repo.Removable].
func (f *folder) Automounted() bool {
	triggers, _ := mountinfo.GetMounts(mountinfo.FSTypeFilter("autofs")) // unknown counts as none
	return slices.ContainsFunc(triggers, func(m *mountinfo.Info) bool { return strings.HasPrefix(f.root+"/", m.Mountpoint+"/") })
}
