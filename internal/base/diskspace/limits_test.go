package diskspace

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"
)

func TestEveryLimitActsLikeAFullDisk(t *testing.T) {
	uses := []Use{History, Background, DataAfterRefusal, Data, Release, Admitted, Recovery}
	for _, c := range []struct {
		limit   Limit
		refused int // so many uses, of those above
		says    string
	}{
		{Limit{Unit: Bytes, Free: 60 * mib, Total: 960 * mib}, 2, "the disk is full: 60 MiB are free"},
		{Limit{Unit: Inodes, Free: 768, Total: 2000}, 0, ""},
		{Limit{Unit: Inodes, Free: 255, Total: 2000}, 4, "the disk is full: 255 inodes are free"},
		{Limit{Unit: Inodes, Free: 31, Total: 2000}, 7, "31 inodes are free"},
		{Limit{Unit: Bytes, Quota: "user 7", Free: 30 * mib, Total: 960 * mib}, 4, "the quota of user 7 on the disk is full: 30 MiB"},
		{Limit{Unit: Inodes, Quota: "group 8", Total: 100}, 7, "the quota of group 8 on the disk is full: 0 inodes"},
		{Limit{Unit: FileSize, Free: FileSizeMin, Total: FileSizeMin}, 0, ""},
		{Limit{Unit: FileSize, Free: 100 * mib, Total: 200 * mib}, 5, "file size limit"},
		{Limit{Unit: FileSize, Total: FileSizeMin}, 7, "file size limit"},
		{Limit{Unit: "of a later release", Total: 1}, 0, ""},
	} {
		d := &Disks{now: time.Now}
		d.AddLog("the disk", func() ([]Limit, error) { return []Limit{{Unit: Bytes, Free: 1 << 40, Total: 1 << 40}, c.limit}, nil })
		for i, u := range uses {
			if err := d.Check(u); errors.Is(err, ErrFull) != (i < c.refused) || err != nil && !strings.Contains(err.Error(), c.says) {
				t.Errorf("%+v, use %d: %v", c.limit, u, err)
			}
		}
		if spare := d.Spare(); (spare == 0) != (c.refused > 0 || c.limit.Unit == Inodes) {
			t.Errorf("%+v: %d bytes are spare", c.limit, spare)
		}
	}
}

func TestBackgroundWorkNeedsRoomOnlyWhereImagesAre(t *testing.T) {
	f := newFake("disk")
	f.bytes["disk"] = 100 * mib
	f.AddLog("a full log", func() ([]Limit, error) { return []Limit{{Unit: Bytes, Total: mib}}, nil })
	if spare := f.SpareBackground(); spare != 28*mib || f.FitsBackground(spare) != nil || f.FitsBackground(spare+1) == nil {
		t.Errorf("%d bytes are spare", spare)
	}
}

func TestQuotaLimitsByItsLowerBound(t *testing.T) {
	if size := unsafe.Sizeof(quota{}); size != 72 {
		t.Errorf("struct if_dqblk has 72 bytes, not %d", size)
	}
	for q, want := range map[quota][]Limit{
		{bytesUsed: 5, inodesUsed: 5}:                   nil,
		{blocksHard: 8, blocksSoft: 4, bytesUsed: 1024}: {{Bytes, "user 1", 3072, 4096}},
		{blocksHard: 2, inodesSoft: 9, inodesUsed: 10}:  {{Bytes, "user 1", 2048, 2048}, {Inodes, "user 1", 0, 9}},
	} {
		if got := q.limits("user", 1); !slices.Equal(got, want) {
			t.Errorf("%+v limits %+v, want %+v", q, got, want)
		}
	}
}

func TestDefaultQuotaOfXFSDoesNotLimitRoot(t *testing.T) {
	if got := (quota{blocksHard: 8, bytesUsed: 1 << 30}).limits("user", 0); got != nil {
		t.Errorf("root is limited by %+v", got)
	}
}

func TestQuotaIsNamed(t *testing.T) {
	if says := FullDisk(WrapFull(fmt.Errorf("write: %w", syscall.EDQUOT), t.TempDir())); !strings.Contains(says, "quota") {
		t.Errorf("it says %q", says)
	}
}

func TestLargestFileIsMeasuredForEachLimit(t *testing.T) {
	folder := t.TempDir()
	f := newFolderLimits(folder, true)
	for limit, size := range []int{0, 30, 20} {
		if err := os.WriteFile(filepath.Join(folder, "1.img"), make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := f.largestFile(uint64(limit)); got != uint64(size) {
			t.Errorf("%d bytes, want %d", got, size)
		}
	}
}
