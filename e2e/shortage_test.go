package e2e_test

import (
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd/wire"
	"tidemark/services/journal"
)

// useUpInodes leaves no inode free on the site's own file system, until end is called.
func (s *site) useUpInodes() (end func()) {
	s.t.Helper()
	hog := filepath.Join(s.data(), "hog")
	err := errors.Join(syscall.Mount("", s.data(), "", syscall.MS_REMOUNT, "nr_inodes=2000"), os.Mkdir(hog, 0o700))
	for n := 0; err == nil; n++ {
		err = os.WriteFile(filepath.Join(hog, strconv.Itoa(n)), nil, 0o600)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		s.t.Fatalf("use up the inodes: %v", err)
	}
	return func() {
		if err := os.RemoveAll(hog); err != nil {
			s.t.Fatal(err)
		}
	}
}

// limitFileSize gives the site's process a file size limit, until end is called.
func (s *site) limitFileSize(bytes uint64) (end func()) {
	s.t.Helper()
	set := func(bytes uint64) {
		if err := unix.Prlimit(s.cmd.Process.Pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: bytes, Max: math.MaxUint64}, nil); err != nil {
			s.t.Fatal(err)
		}
	}
	set(bytes)
	return func() { set(math.MaxUint64) }
}

// Whatever runs out, writes get ENOSPC, reads go on, status names the cause, and no restart is needed.
func TestShortagesOtherThanBytes(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = time.Second })
	for name, c := range map[string]struct {
		begin func(*site) (end func())
		says  string
	}{
		"inodes":                   {(*site).useUpInodes, "inodes are free"},
		"limit below a block file": {func(s *site) func() { return s.limitFileSize(1 << 20) }, "file size limit"},
		"limit below an image":     {func(s *site) func() { return s.limitFileSize(64 << 20) }, "file size limit"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, "east")
			s.onDisk("400")
			s.start()
			s.createImage("vms/prod/a", "1GiB")
			conn := s.dial("vms/prod/a")
			ctx, cancel := context.WithTimeout(t.Context(), 3*waitTimeout)
			defer cancel()
			if err := errors.Join(conn.WriteAt(ctx, block(0), 0, true), conn.WriteAt(ctx, block(0), 900<<20, true)); err != nil {
				t.Fatal(err)
			}
			s.must("snap", "create", "vms/prod/a@applied")
			end := c.begin(s)
			await(t, waitTimeout, "the cause is named", func() error {
				if r := s.run("status", "--all"); !strings.Contains(r.stdout, c.says) {
					return errors.New(r.String())
				}
				return nil
			})
			if err := conn.WriteAt(ctx, block(1), 1<<20, true); !errors.Is(err, wire.ENOSPC) {
				t.Errorf("a write: %v", err)
			}
			demandFilled(t, conn, 0, 1)
			end()
			await(t, waitTimeout, "there is room for a write", func() error { return conn.WriteAt(ctx, block(1), 1<<20, true) })
			demandFilled(t, conn, 0, 2)
		})
	}
}

func TestFlattenThatDoesNotFit(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = 6 * time.Second })
	const written = 170
	s := newSite(t, "east")
	s.onDisk("400")
	s.start()
	s.createImage("vms/prod/a", "1GiB")
	s.createImage("vms/other/b", "1GiB")
	ctx, cancel := context.WithTimeout(t.Context(), 3*waitTimeout)
	defer cancel()
	write := func(image string, mebibytes int) {
		conn := s.dial(image)
		for n := range mebibytes {
			if err := conn.WriteAt(ctx, block(n), uint64(n)<<20, true); err != nil {
				t.Fatalf("MiB %d of %s: %v", n, image, err)
			}
		}
	}
	write("vms/prod/a", written)
	s.must("snap", "create", "vms/prod/a@base")
	s.must("snap", "protect", "vms/prod/a@base")
	s.must("clone", "vms/prod/a@base", "vms/prod/c")
	before, _, _ := diskspace.Free(s.data()) // it is there

	if r := s.run("flatten", "vms/prod/c"); r.code == 0 || !strings.Contains(r.stderr, "the disk of "+s.data()) {
		t.Fatalf("the flatten does not fail, or names no disk:\n%s", r)
	}
	if after, _, _ := diskspace.Free(s.data()); after+8<<20 < before {
		t.Errorf("%d MiB were free before the flatten, and %d are after it", before>>20, after>>20)
	}
	write("vms/other/b", 20)
	demandFilled(t, s.dial("vms/prod/c"), 0, written)
}
