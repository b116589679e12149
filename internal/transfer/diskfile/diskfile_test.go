package diskfile

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func refused(t *testing.T, err error, code fault.Code, text string) {
	t.Helper()
	if fault.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v (%s), want %q (%s)", err, fault.CodeOf(err), text, code)
	}
}

// sampleDisk has data at its start, in a block of its own, and across a chunk's end. It ends in zeroes.
func sampleDisk() []byte {
	disk := make([]byte, 3<<20)
	copy(disk, "first")
	copy(disk[5*blockBytes+17:], "second")
	copy(disk[2*chunkBytes-3:], "third")
	return disk
}

const sampleDataBytes = 4 * blockBytes

func fileWith(t *testing.T, content []byte) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "disk")
	check(t, os.WriteFile(name, content, 0o600))
	return name
}

func open(t *testing.T, name string, stdin io.Reader) *Source {
	t.Helper()
	s, err := Open(t.Context(), name, stdin)
	check(t, err)
	t.Cleanup(s.Close)
	return s
}

func TestSourceLeavesOutZeroes(t *testing.T) {
	disk := append(sampleDisk(), 0, 0, 0)
	shifted, err := os.Open(fileWith(t, append([]byte("read by another program"), disk...)))
	check(t, err)
	defer shifted.Close()
	_, err = shifted.Seek(int64(len("read by another program")), io.SeekStart)
	check(t, err)
	for name, s := range map[string]*Source{
		"file": open(t, fileWith(t, disk), nil), "pipe": open(t, "-", bytes.NewReader(disk)), "rest of stdin": open(t, "-", shifted),
	} {
		got, passed := make([]byte, len(disk)), 0
		length, err := s.Copy(t.Context(), func(p []byte, off uint64) error {
			passed += copy(got[off:], p)
			return nil
		}, func(uint64) {})
		if err != nil || length != uint64(len(disk)) || passed != sampleDataBytes || !bytes.Equal(got, disk) {
			t.Errorf("%s: length %d, of which %d are passed: %v", name, length, passed, err)
		}
	}
}

func TestSourceThatChangesIsRefused(t *testing.T) {
	for size, want := range map[int64]string{chunkBytes: "become shorter", 4 << 20: "has changed"} {
		name := fileWith(t, sampleDisk())
		_, err := open(t, name, nil).Copy(t.Context(), func([]byte, uint64) error { return os.Truncate(name, size) }, func(uint64) {})
		if err == nil || !strings.Contains(err.Error(), want) && fault.CodeOf(err) != fault.Busy {
			t.Errorf("with %d bytes: %v", size, err)
		}
	}
}

func TestChangeIsNoticedWithTheOldModificationTime(t *testing.T) {
	name := fileWith(t, []byte("old"))
	before, err := os.Stat(name)
	check(t, err)
	s := open(t, name, nil)
	sitetest.Eventually(t, "the change is noticed", func() bool { // the file system's clock is coarse
		check(t, os.WriteFile(name, []byte("new"), 0o600))
		check(t, os.Chtimes(name, before.ModTime(), before.ModTime()))
		return fault.CodeOf(s.checkUnchanged()) == fault.Busy
	})
}

func TestFooterOfAPipeIsRefusedAfterTheCopy(t *testing.T) {
	for _, at := range []int{chunkBytes - sectorBytes, chunkBytes - 4, chunkBytes} {
		content := make([]byte, at+sectorBytes)
		copy(content[at:], vpcMagic)
		s := open(t, "-", bytes.NewReader(content))
		check(t, s.CheckRaw("vms/a/b"))
		_, err := s.Copy(t.Context(), func([]byte, uint64) error { return nil }, func(uint64) {})
		check(t, err)
		refused(t, s.CheckRaw("vms/a/b"), fault.Usage, "add --format vpc")
	}
}

func TestSilentPipeCanBeInterrupted(t *testing.T) {
	r, w := io.Pipe()
	defer w.Close()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		w.Write([]byte("a start"))
		cancel()
	}()
	if _, err := Open(ctx, "-", r); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestKnownHeadersAreRefused(t *testing.T) {
	at := func(offset int, magic string) string { return strings.Repeat("\x00", offset) + magic }
	for content, want := range map[string]string{
		"QFI\xfb\x00\x00\x00\x03": "add --format qcow2",
		"KDMV":                    "add --format vmdk",
		"\ufeff# Disk DescriptorFile\r\nversion=1\r\ncreateType=\"monolithicFlat\"\r\n": "add --format vmdk",
		"vhdxfile":                            "add --format vhdx",
		at(64, "\x7f\x10\xda\xbe"):            "add --format vdi",
		"conectix":                            "add --format vpc",
		at(1<<20, "conectix") + at(504, ""):   "add --format vpc",
		"QED\x00":                             "add --format qed",
		"\x1f\x8b\x08":                        "pipe `gzip -dc /",
		"\xfd7zXZ\x00":                        "disk` into `tidemark image import - vms/a/b`",
		"\x28\xb5\x2f\xfd":                    "`zstd -dc ",
		"BZh91AY&SY":                          "`bzip2 -dc ",
		at(257, "ustar"):                      "tar or ova archive",
		"LUKS\xba\xbe":                        "",
		at(510, "\x55\xaa"):                   "",
		at(512, "\ncreateType=\"in a file\""): "",
	} {
		err := open(t, fileWith(t, []byte(content)), nil).CheckRaw("vms/a/b")
		if want == "" {
			check(t, err)
			continue
		}
		refused(t, err, fault.Usage, want)
		refused(t, err, fault.Usage, "--format raw")
	}
}

func write(t *testing.T, name string, cfg TargetConfig, beforeCommit func()) error {
	t.Helper()
	disk := sampleDisk()
	cfg.Size, cfg.Advanced = uint64(len(disk)), func(uint64) {}
	target, err := Create(t.Context(), name, cfg)
	if err != nil {
		return err
	}
	defer target.Close()
	check(t, target.Write(t.Context(), disk[:100], 0))
	check(t, target.Write(t.Context(), disk[blockBytes+512:2*chunkBytes+512], blockBytes+512))
	beforeCommit()
	return target.Commit(t.Context(), cfg.Size)
}

// holds checks a file's content, and that it is alone in its folder.
func holds(t *testing.T, name string, want []byte) {
	t.Helper()
	got, err := os.ReadFile(name)
	all, _ := os.ReadDir(filepath.Dir(name))
	if err != nil || !bytes.Equal(got, want) || len(all) != 1 {
		t.Errorf("%s has %d bytes, want others (%d), in a folder with %v: %v", name, len(got), len(want), all, err)
	}
}

func TestFileGetsItsNameWhenComplete(t *testing.T) {
	name := filepath.Join(t.TempDir(), strings.Repeat("é*", 85))
	check(t, write(t, name, TargetConfig{}, func() {
		if _, err := os.Stat(name); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("before the commit: %v", err)
		}
	}))
	holds(t, name, sampleDisk())
	info, err := os.Stat(name)
	check(t, err)
	if used := info.Sys().(*syscall.Stat_t).Blocks * 512; used > chunkBytes || info.Mode().Perm() != 0o600 {
		t.Errorf("it takes %d bytes, and has mode %v", used, info.Mode())
	}
}

func TestFileIsReplacedOnlyOnRequest(t *testing.T) {
	name := fileWith(t, []byte("old"))
	refused(t, write(t, name, TargetConfig{}, func() { t.Error("it was written") }), fault.Exists, "--force")
	check(t, os.Remove(name))
	refused(t, write(t, name, TargetConfig{}, func() { os.WriteFile(name, []byte("new"), 0o600) }), fault.Exists, "--force")
	holds(t, name, []byte("new"))

	link := filepath.Join(t.TempDir(), "link")
	check(t, os.Symlink(name, link))
	check(t, write(t, link, TargetConfig{Replace: true}, func() {
		if old, _ := os.ReadFile(name); string(old) != "new" {
			t.Error("the old file is gone before the commit")
		}
	}))
	holds(t, name, sampleDisk())
	refused(t, write(t, t.TempDir(), TargetConfig{Replace: true}, nil), fault.Usage, "folder")
	refused(t, write(t, name+"s/disk", TargetConfig{}, nil), fault.Usage, "no such file")
}

func TestStandardOutputGetsEveryByte(t *testing.T) {
	var pipe bytes.Buffer
	if check(t, write(t, "-", TargetConfig{Stdout: &pipe}, func() {})); !bytes.Equal(pipe.Bytes(), sampleDisk()) {
		t.Error("the pipe has other bytes")
	}
	ones := bytes.Repeat([]byte{1}, 3<<20)
	for _, c := range []struct {
		flag      int
		old, want []byte
	}{
		{os.O_TRUNC, ones, sampleDisk()},
		{os.O_APPEND, nil, sampleDisk()},
		{os.O_APPEND, []byte("old"), append([]byte("old"), sampleDisk()...)},
		{0, ones, sampleDisk()},
	} {
		name := fileWith(t, c.old)
		f, err := os.OpenFile(name, os.O_WRONLY|c.flag, 0)
		check(t, err)
		check(t, write(t, name, TargetConfig{Stdout: f}, func() {})) // named like /dev/stdout
		check(t, f.Close())
		holds(t, name, c.want)
	}
}

// A regular file stands in for the device, which only root could create.
func TestDeviceLosesItsOldContent(t *testing.T) {
	disk, ones := sampleDisk(), bytes.Repeat([]byte{1}, 4<<20)
	name := fileWith(t, ones)
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	check(t, err)
	defer f.Close()
	target := &Target{w: f, file: f, holes: punched, capacity: 3 << 20, cfg: TargetConfig{Advanced: func(uint64) {}}}
	check(t, target.Write(t.Context(), disk, 0))
	check(t, target.Commit(t.Context(), uint64(len(disk))))
	holds(t, name, append(disk, ones[len(disk):]...))
}

func TestImageThatOutgrowsItsDeviceIsRefused(t *testing.T) {
	f, err := os.OpenFile(fileWith(t, sampleDisk()), os.O_WRONLY, 0)
	check(t, err)
	target := &Target{w: f, file: f, owned: f, holes: punched, capacity: 3 << 20, cfg: TargetConfig{Advanced: func(uint64) {}}}
	defer target.Close()
	refused(t, target.Commit(t.Context(), 4<<20), fault.Usage, "the device has 3145728 bytes")
}
