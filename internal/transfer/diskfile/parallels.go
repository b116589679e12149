package diskfile

import (
	"encoding/xml"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"tidemark/internal/base/fault"
)

const (
	parallelsMagic    = "WithouFreSpacExt"
	parallelsOldMagic = "WithoutFreeSpace"
)

// parallels checks that a Parallels file has each cluster to which its table points. A failure is recorded in l.err.
func (l *lengthCheck) parallels() {
	const clusterSectors, diskSectors, table = 28, 36, 64 // offsets in the header
	h := l.read("header", 0, table)
	disk := division{size: h.le64(diskSectors) * sectorBytes, unit: h.le32(clusterSectors) * sectorBytes}
	entryUnit := disk.unit
	if h.has(0, parallelsOldMagic) {
		disk.size = h.le32(diskSectors) * sectorBytes
		entryUnit = sectorBytes
	}
	for i, entry := range l.table(table, disk.pieces(), 4) {
		if at := entry.le32(0); at != 0 {
			l.need("data", at*entryUnit, disk.bytesOf(i))
		}
	}
}

// bundleFiles returns the names of the files that hold the disk of a Parallels bundle. It returns none for a folder
// without a readable descriptor.
func bundleFiles(folder string) (names []string) {
	f, err := os.OpenFile(filepath.Join(folder, "DiskDescriptor.xml"), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }() // only read
	var descriptor struct {
		Files []string `xml:"StorageData>Storage>Image>File"`
	}
	_ = xml.NewDecoder(io.LimitReader(f, descriptorBytesMax)).Decode(&descriptor) // what precedes an error still counts
	for _, path := range descriptor.Files {
		names = append(names, filepath.Base(path))
	}
	return names
}

// checkAloneInBundle refuses a Parallels file that has only a part of its disk. Its header does not show that, and
// qemu-img would read the rest as zeroes.
func (s *Source) checkAloneInBundle() error {
	files := bundleFiles(filepath.Dir(s.path))
	if len(files) > 1 && slices.Contains(files, filepath.Base(s.path)) {
		return fault.New(fault.Usage, "%s is one of the %d files of a Parallels disk that has snapshots or is split: merge them in Parallels first",
			s, len(files))
	}
	return nil
}
