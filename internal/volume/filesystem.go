package volume

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	// headBytes is how much of a device is read to recognise its content. It includes the superblocks.
	headBytes = 4096
	// ext4SlackBytes is more than a group of blocks needs for its tables. ext4 leaves out a last group that has no space
	// besides those.
	ext4SlackBytes = 16 << 20
	// ext4Features replaces those of the host's mke2fs.conf, which may have some that another host's kernel lacks. Linux 5.8
	// and e2fsprogs 1.43 know all of these.
	ext4Features = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file," +
		"huge_file,dir_nlink,extra_isize,metadata_csum"
	// messageBytesMax bounds the part of a tool's output that an error quotes.
	messageBytesMax = 600
)

// content is what the beginning of a device shows.
type content struct {
	fileSystem string // empty if it is none that volumes have
	zero       bool
	// undersized is set for an ext4 that could use more of the device.
	undersized bool
	// needsJournal is set for an ext4 that has no journal, and has space for one once it fills the device.
	needsJournal bool
}

// inspect flushes a block device, and reports which file system its first bytes show.
func inspect(device string) (content, error) {
	f, err := os.Open(device)
	if err != nil {
		return content{}, err
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return content{}, err
	}
	head := make([]byte, headBytes)
	if _, err := io.ReadFull(f, head); err != nil {
		return content{}, err
	}
	size, err := f.Seek(0, io.SeekEnd)
	return recognise(head, uint64(size)), err
}

// recognise determines a device's file system from head, the device's first [headBytes]. For ext4, it also compares the
// file system with size, the device's size, to find whether it should be grown or given a journal.
//
// A file system whose mkfs was interrupted counts as no file system. That case can be detected, because mkfs.ext4
// writes the superblock last, and mkfs.xfs ends by clearing the flag sb_inprogress.
func recognise(head []byte, size uint64) content {
	// The offsets are those of struct ext4_super_block, in Documentation/filesystems/ext4/super.rst of Linux.
	const magic, compatJournal, incompatExtents, incompat64Bit = 0xEF53, 0x4, 0x40, 0x80
	const xfsInProgress = 126 // in struct xfs_dsb
	super := head[1024:]
	field := func(offset int) uint64 { return uint64(binary.LittleEndian.Uint32(super[offset:])) }
	switch {
	case bytes.HasPrefix(head, []byte("XFSB")) && head[xfsInProgress] != 0:
		return content{}
	case bytes.HasPrefix(head, []byte("XFSB")):
		return content{fileSystem: XFS}
	case binary.LittleEndian.Uint16(super[0x38:]) != magic:
		return content{zero: len(bytes.Trim(head, "\x00")) == 0}
	}

	blocks := field(0x04)
	firstBlock := field(0x14)
	blocksPerGroup := field(0x20)
	blockSize := uint64(1024) << field(0x18)
	freeBlocks := field(0x0C)
	compatFeatures := field(0x5C)
	incompatFeatures := field(0x60)
	if incompatFeatures&incompat64Bit != 0 {
		freeBlocks |= field(0x158) << 32
		blocks |= field(0x150) << 32
	}

	// slack is the least unused space into which the file system can grow. If its last group is full, it needs a new one.
	slack := uint64(blockBytes)
	if blocksPerGroup == 0 || (blocks-firstBlock)%blocksPerGroup == 0 {
		slack = ext4SlackBytes
	}
	// Only an ext4, which is recognised by its extents, may get a journal. An ext2 is left without one.
	unjournaled := compatFeatures&compatJournal == 0 && incompatFeatures&incompatExtents != 0
	return content{
		fileSystem:   Ext4,
		undersized:   size >= blocks*blockSize+slack,
		needsJournal: unjournaled && journalFits(size, (blocks-freeBlocks)*blockSize),
	}
}

// journalFits reports whether an ext4 of size bytes, with used bytes in use, has space for the journal that tune2fs
// would add. That journal takes 4 MiB, or at most an eighth of the file system.
func journalFits(size, used uint64) bool {
	return size >= journaledBytesMin && used+journaledBytesMin/2+size/8 <= size
}

// checkFormattable refuses a format that is bound to fail.
func checkFormattable(fileSystem string, size uint64) error {
	if err := checkFits(fileSystem, size); err != nil {
		return err
	}
	_, err := findTool("mkfs." + fileSystem)
	return err
}

// makeFileSystem formats a device, whatever it contains, and returns when that is durable.
func makeFileSystem(fileSystem, device string) error {
	// Discarding would take long on a large device, and free nothing.
	args := []string{"-q", "-F", "-b", strconv.Itoa(blockBytes), "-m", "0", "-E", "nodiscard", "-O", ext4Features, device}
	if fileSystem == XFS {
		args = []string{"-q", "-f", "-K", device}
		// Newer versions of mkfs.xfs turn on features that Linux 5.10 cannot mount. Older versions reject the switches that
		// turn those off, so each switch is tried first.
		for _, off := range [][]string{{"-m", "metadir=0"}, {"-n", "parent=0"}, {"-i", "exchange=0"}, {"-i", "nrext64=0"}} {
			if runTool("mkfs.xfs", slices.Concat([]string{"-N"}, off, args)...) == nil { // a dry run
				args = slices.Concat(off, args)
			}
		}
	}
	if err := runTool("mkfs."+fileSystem, args...); err != nil {
		return err
	}
	c, err := inspect(device)
	if err == nil && c.fileSystem != fileSystem {
		err = fmt.Errorf("mkfs.%s has left no file system on %s", fileSystem, device)
	}
	return err
}

func mountFileSystem(fileSystem, device, target string, options []string) error {
	if fileSystem == XFS { // a clone has the UUID of its source, which may be mounted here too
		options = append([]string{"nouuid"}, options...)
	}
	return runTool("mount", "-t", fileSystem, "-o", cmp.Or(strings.Join(options, ","), "rw"), device, target)
}

// growMounted makes a mounted file system fill its device.
func growMounted(m Mount, device string) error {
	if m.FileSystem == XFS {
		return runTool("xfs_growfs", "-d", m.Target)
	}
	if c, err := inspect(device); err != nil || !c.undersized {
		return err
	}
	if !canGrowMountedExt4() {
		return errors.New("a mounted ext4 can be grown only with the capability CAP_SYS_RESOURCE, which this process lacks: it grows when it is mounted again")
	}
	return runTool("resize2fs", device)
}

// growUnmountedExt4 grows an unmounted ext4 to the size of its device. If the file system has no journal because it
// used to be too small, a journal is added. An interruption can damage the file system.
func growUnmountedExt4(device string) error {
	const corrected = 1 // the exit code of an e2fsck that has repaired all errors
	if err := runTool("e2fsck", "-f", "-p", device); err != nil {
		exit, exited := errors.AsType[*exec.ExitError](err)
		if !exited || exit.ExitCode() != corrected {
			return err
		}
	}
	if err := runTool("resize2fs", device); err != nil {
		return err
	}
	if c, err := inspect(device); err != nil || !c.needsJournal {
		return err
	}
	return runTool("tune2fs", "-j", device)
}

var effectiveCapabilities = regexp.MustCompile(`(?m)^CapEff:\s*([0-9a-f]+)$`)

// canGrowMountedExt4 reports whether this process has CAP_SYS_RESOURCE, which the growth of a mounted ext4 needs.
func canGrowMountedExt4() bool {
	const capSysResource = 24
	status, _ := os.ReadFile("/proc/self/status") // without it, nothing matches
	m := effectiveCapabilities.FindSubmatch(status)
	if m == nil {
		return false
	}
	set, err := strconv.ParseUint(string(m[1]), 16, 64)
	return err == nil && set&(1<<capSysResource) != 0
}

// runTool runs a program until it exits, and includes the program's output in its error. It deliberately cannot be
// canceled: a client that gives up repeats its request later, and should then find this step completed.
func runTool(tool string, args ...string) error {
	path, err := findTool(tool)
	if err != nil {
		return err
	}
	if output, err := exec.Command(path, args...).CombinedOutput(); err != nil {
		said := strings.Join(strings.Fields(string(output)), " ")
		return fmt.Errorf("%s: %w: %.*s", tool, err, messageBytesMax, said)
	}
	return nil
}

func findTool(tool string) (path string, _ error) {
	path, err := exec.LookPath(tool)
	if err != nil {
		return "", fmt.Errorf("%w: volumes need mount, e2fsprogs for ext4, and xfsprogs for xfs", err)
	}
	return path, nil
}
