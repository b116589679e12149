//go:build medium || long

package node_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/wire"
	"tidemark/services/journal"
)

// useUpInodes leaves no inode free on the site's own file system, until end is called.
func useUpInodes(s *harness.Site) (end func()) {
	s.T.Helper()
	hog := filepath.Join(s.Data(), "hog")
	err := errors.Join(syscall.Mount("", s.Data(), "", syscall.MS_REMOUNT, "nr_inodes=2000"), os.Mkdir(hog, 0o700))
	for n := 0; err == nil; n++ {
		err = os.WriteFile(filepath.Join(hog, strconv.Itoa(n)), nil, 0o600)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		s.T.Fatalf("use up the inodes: %v", err)
	}
	return func() {
		if err := os.RemoveAll(hog); err != nil {
			s.T.Fatal(err)
		}
	}
}

// Whatever runs out, writes get ENOSPC, reads go on, status names the cause, and no restart is needed.
func TestShortagesOtherThanBytes(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = time.Second })
	for name, c := range map[string]struct {
		begin func(*harness.Site) (end func())
		says  string
	}{
		"inodes":                   {useUpInodes, "inodes are free"},
		"limit below a block file": {func(s *harness.Site) func() { return s.LimitFileSize(1 << 20) }, "file size limit"},
		"limit below an image":     {func(s *harness.Site) func() { return s.LimitFileSize(64 << 20) }, "file size limit"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := harness.NewSite(t, "east")
			s.OnDisk("400")
			s.Start()
			s.CreateImage("vms/prod/a", "1GiB")
			conn := s.Dial("vms/prod/a")
			ctx, cancel := context.WithTimeout(t.Context(), 3*harness.WaitTimeout)
			defer cancel()
			if err := errors.Join(conn.WriteAt(ctx, block(0), 0, true), conn.WriteAt(ctx, block(0), 900<<20, true)); err != nil {
				t.Fatal(err)
			}
			s.Must("snap", "create", "vms/prod/a@applied")
			end := c.begin(s)
			harness.Await(t, harness.WaitTimeout, "the cause is named", func() error {
				if r := s.Run("status", "--all"); !strings.Contains(r.Stdout, c.says) {
					return errors.New(r.String())
				}
				return nil
			})
			if err := conn.WriteAt(ctx, block(1), 1<<20, true); !errors.Is(err, wire.ENOSPC) {
				t.Errorf("a write: %v", err)
			}
			demandFilled(t, conn, 0, 1)
			end()
			harness.Await(t, harness.WaitTimeout, "there is room for a write", func() error { return conn.WriteAt(ctx, block(1), 1<<20, true) })
			demandFilled(t, conn, 0, 2)
		})
	}
}

func TestFlattenThatDoesNotFit(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *journal.Timeouts) { to.Full = 6 * time.Second })
	const written = 170
	s := harness.NewSite(t, "east")
	s.OnDisk("400")
	s.Start()
	s.CreateImage("vms/prod/a", "1GiB")
	s.CreateImage("vms/other/b", "1GiB")
	ctx, cancel := context.WithTimeout(t.Context(), 3*harness.WaitTimeout)
	defer cancel()
	write := func(image string, mebibytes int) {
		conn := s.Dial(image)
		for n := range mebibytes {
			if err := conn.WriteAt(ctx, block(n), uint64(n)<<20, true); err != nil {
				t.Fatalf("MiB %d of %s: %v", n, image, err)
			}
		}
	}
	write("vms/prod/a", written)
	s.Must("snap", "create", "vms/prod/a@base")
	s.Must("snap", "protect", "vms/prod/a@base")
	s.Must("clone", "vms/prod/a@base", "vms/prod/c")
	before, _, _ := diskspace.Free(s.Data()) // it is there

	if r := s.Run("flatten", "vms/prod/c"); r.Code == 0 || !strings.Contains(r.Stderr, "the disk of "+s.Data()) {
		t.Fatalf("the flatten does not fail, or names no disk:\n%s", r)
	}
	if after, _, _ := diskspace.Free(s.Data()); after+8<<20 < before {
		t.Errorf("%d MiB were free before the flatten, and %d are after it", before>>20, after>>20)
	}
	write("vms/other/b", 20)
	demandFilled(t, s.Dial("vms/prod/c"), 0, written)
}
