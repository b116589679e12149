package diskspace

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Free returns the free and the total bytes of a folder's disk. A project quota counts, because ext4 and XFS report it
// as the size of the disk.
func Free(folder string) (free, total uint64, err error) {
	_, stat, err := statNearest(folder)
	return stat.Bavail * uint64(stat.Bsize), stat.Blocks * uint64(stat.Bsize), err
}

// statNearest describes the file system of a folder, or of the nearest one above it that exists.
func statNearest(folder string) (found string, stat syscall.Statfs_t, err error) {
	for {
		err = syscall.Statfs(folder, &stat)
		above := filepath.Dir(folder)
		if !errors.Is(err, os.ErrNotExist) || above == folder {
			return folder, stat, err
		}
		folder = above
	}
}

// rescanInterval is how often a folder is searched again for its largest file, while that file exceeds the file size
// limit.
const rescanInterval = 5 * time.Second

// folderLimits queries the operating system for the limits on writing in a folder. One goroutine at a time may use it.
type folderLimits struct {
	folder string
	quotas bool // quotas may be queried
	images bool // its files may have any size

	// largest is the size of the largest file at the last scan. scannedAt and limitAtScan are the time of that scan and
	// the file size limit then.
	largest, limitAtScan uint64
	scannedAt            time.Time
}

func newFolderLimits(folder string, images bool) *folderLimits {
	return &folderLimits{folder: folder, quotas: canQueryQuotas(), images: images}
}

// measure returns the limits that apply at present: bytes, inodes, quotas and the size of a file.
func (f *folderLimits) measure() ([]Limit, error) {
	folder, stat, err := statNearest(f.folder)
	if err != nil {
		return nil, err
	}
	limits := []Limit{{Unit: Bytes, Free: stat.Bavail * uint64(stat.Bsize), Total: stat.Blocks * uint64(stat.Bsize)}}
	// btrfs counts no inodes. Some network file systems always report that no inode is free, so such a report counts
	// only if a file really cannot be created.
	countsInodes := stat.Files > 0 && stat.Ffree <= stat.Files
	if countsInodes && (stat.Ffree > 0 || !canCreateFile(folder)) {
		limits = append(limits, Limit{Unit: Inodes, Free: stat.Ffree, Total: stat.Files})
	}
	if f.quotas {
		limits = append(limits, quotasOf(folder)...)
	}
	// For the unit FileSize, Free is the process's limit, and Total is the size that the files need.
	if size := fileSizeLimit(); size != noLimit {
		limits = append(limits, Limit{Unit: FileSize, Free: size, Total: max(FileSizeMin, f.largestFile(size))})
	}
	return limits, nil
}

const noLimit = math.MaxInt64

// fileSizeLimit returns how large this process may make a file.
func fileSizeLimit() uint64 {
	var size unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_FSIZE, &size) != nil {
		return noLimit
	}
	return min(size.Cur, noLimit)
}

func noInodeFree(folder string) bool {
	_, stat, err := statNearest(folder)
	return err == nil && stat.Files > 0 && stat.Ffree == 0
}

// canCreateFile reports whether a file can be created in a folder.
func canCreateFile(folder string) bool {
	file, err := os.CreateTemp(folder, ".inode-")
	if err != nil {
		return false
	}
	_ = file.Close() // it is empty
	_ = os.Remove(file.Name())
	return true
}

// largestFile returns the size of the largest file in a folder of images, or zero for any other folder. It caches the
// result of its scan. limit is the current file size limit of the process.
//
// The size matters if the limit has been lowered. New data is spread over files that fit under the limit, but the
// process cannot write to the far end of a file that grew under a higher limit.
func (f *folderLimits) largestFile(limit uint64) uint64 {
	if !f.images {
		return f.largest
	}
	// No file can grow beyond the limit. So under an unchanged limit, the scan is repeated only while the largest file
	// exceeds the limit, because that file may have been deleted.
	if limit == f.limitAtScan && (f.largest <= limit || time.Since(f.scannedAt) < rescanInterval) {
		return f.largest
	}

	f.largest = 0
	f.limitAtScan = limit
	f.scannedAt = time.Now()
	_ = filepath.WalkDir(f.folder+string(filepath.Separator), func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			if info, err := entry.Info(); err == nil {
				f.largest = max(f.largest, uint64(info.Size()))
			}
		}
		return nil // files come and go meanwhile
	})
	return f.largest
}

// canQueryQuotas reports whether the process should query disk quotas with the system call quotactl_fd. A seccomp
// filter may kill the process for that call. So under a filter, the result is true only if some file system is mounted
// with quotas.
func canQueryQuotas() bool {
	if mode, err := unix.PrctlRetInt(unix.PR_GET_SECCOMP, 0, 0, 0, 0); err != nil || mode == 0 {
		return true
	}
	mounts, _ := mountinfo.GetMounts(nil) // unknown counts as none
	return slices.ContainsFunc(mounts, func(m *mountinfo.Info) bool {
		// The option "noquota" contains "quota" too.
		return strings.Count(m.VFSOptions, "quota") > strings.Count(m.VFSOptions, "noquota")
	})
}

// quota is struct if_dqblk of linux/quota.h.
type quota struct {
	blocksHard, blocksSoft, bytesUsed  uint64
	inodesHard, inodesSoft, inodesUsed uint64
	_, _                               uint64 // when the grace periods end
	_, _                               uint32 // which fields are valid, and padding
}

// Constants of linux/quota.h.
const (
	getQuota        = 0x800007
	userQuota       = 0
	groupQuota      = 1
	quotaBlockBytes = 1024
)

// quotasOf returns the quotas of the user and the group that own new files in a folder. It returns none if the system
// does not report them: without quotas, before Linux 5.14, and on NFS and ZFS.
func quotasOf(folder string) (limits []Limit) {
	fd, err := unix.Open(folder, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(fd) }() // nothing was written

	user := os.Geteuid()
	group := os.Getegid()
	var stat unix.Stat_t
	if unix.Fstat(fd, &stat) == nil && stat.Mode&unix.S_ISGID != 0 { // new files then get the folder's group
		group = int(stat.Gid)
	}

	query := func(kind uintptr, id int, owner string) {
		var q quota
		//nolint:gosec // the kernel fills q, which has the layout of its struct
		_, _, errno := unix.Syscall6(unix.SYS_QUOTACTL_FD, uintptr(fd), getQuota<<8|kind, uintptr(id), uintptr(unsafe.Pointer(&q)), 0, 0)
		if errno == 0 {
			limits = append(limits, q.limits(owner, id)...)
		}
	}
	query(userQuota, user, "user")
	query(groupQuota, group, "group")
	return limits
}

// limits converts the disk quota of a user or a group to limits of bytes and of inodes. owner is "user" or "group", and
// id is its number. A soft limit counts like a hard limit. If the process went beyond the soft limit, all writes would
// fail at once at the end of the grace period, and no reserve would be left for freeing space.
func (q quota) limits(owner string, id int) (limits []Limit) {
	if id == 0 { // XFS stores the default limits for all other ids under id 0, and does not enforce them for id 0
		return nil
	}
	owner += " " + strconv.Itoa(id)
	add := func(unit Unit, soft, hard, used uint64) {
		most := hard // zero is no limit
		if soft != 0 && (hard == 0 || soft < hard) {
			most = soft
		}
		if most != 0 {
			limits = append(limits, Limit{Unit: unit, Quota: owner, Free: most - min(used, most), Total: most})
		}
	}
	add(Bytes, q.blocksSoft*quotaBlockBytes, q.blocksHard*quotaBlockBytes, q.bytesUsed)
	add(Inodes, q.inodesSoft, q.inodesHard, q.inodesUsed)
	return limits
}
