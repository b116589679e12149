package volume

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// formatted returns a file with a new file system.
func formatted(t *testing.T, fileSystem string, size int64) string {
	if _, err := findTool("mkfs." + fileSystem); err != nil {
		tier.Missing(t, err.Error())
	}
	path := filepath.Join(t.TempDir(), "device")
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, size), makeFileSystem(fileSystem, path)); err != nil {
		t.Fatal(err)
	}
	return path
}

// featuresAt reads the three words of features of a superblock.
func featuresAt(t *testing.T, path string, offset int64, order binary.ByteOrder) (words [3]uint32) {
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := binary.Read(io.NewSectionReader(f, offset, 12), order, &words); err != nil {
		t.Fatal(err)
	}
	return words
}

func TestExt4HasTheSameFeaturesAtEveryHost(t *testing.T) {
	// An older mke2fs refuses a configuration with features that it does not know.
	features := "has_journal,extent,metadata_csum,metadata_csum_seed,inline_data"
	if runTool("mkfs.ext4", "-n", "-F", "-O", "orphan_file", formatted(t, Ext4, journaledBytesMin)) == nil {
		features += ",orphan_file,fast_commit"
	}
	config := filepath.Join(t.TempDir(), "mke2fs.conf")
	if err := os.WriteFile(config, []byte("[fs_types]\next4 = {\nfeatures = "+features+"\n}\nsmall = {\ninode_size = 256\n}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("MKE2FS_CONFIG", config)
	if got := featuresAt(t, formatted(t, Ext4, journaledBytesMin), 1024+0x5C, binary.LittleEndian); got != [3]uint32{0x3c, 0x2c2, 0x46b} {
		t.Errorf("the features are %#x", got)
	}
}

func TestXFSHasOnlyFeaturesOfTheOldestKernel(t *testing.T) {
	// Linux 5.10 knows finobt, rmapbt, reflink and inobtcount in the second word, and ftype, sparse inodes, meta_uuid and
	// bigtime in the third.
	if got := featuresAt(t, formatted(t, XFS, xfsBytesMin), 208, binary.BigEndian); (got[1]|got[2])&^0b1111 != 0 {
		t.Errorf("the features are %#x", got)
	}
}

func TestExt4GetsAJournalOnceThatFits(t *testing.T) {
	path := formatted(t, Ext4, 4<<20)
	for _, size := range []int64{journaledBytesMin - blockBytes, journaledBytesMin} {
		if err := errors.Join(os.Truncate(path, size), growUnmountedExt4(path), runTool("e2fsck", "-f", "-n", path)); err != nil {
			t.Fatal(err)
		}
		if has := featuresAt(t, path, 1024+0x5C, binary.LittleEndian)[0]&0x4 != 0; has != (size == journaledBytesMin) {
			t.Errorf("a journal at %d bytes: %t", size, has)
		}
	}
}
