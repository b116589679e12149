package harness

import (
	"errors"
	"math"
	"os"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go"
	"golang.org/x/sys/unix"
)

// TakeConnections connects to a site's NATS until it takes no more.
func TakeConnections(t *testing.T, s *Site) (all []*nats.Conn) {
	t.Helper()
	for {
		nc, err := nats.Connect(s.URL(), nats.NoReconnect(), nats.Timeout(WaitTimeout))
		if err != nil {
			t.Logf("%d strangers came in; the next: %v", len(all), err)
			return all
		}
		t.Cleanup(nc.Close)
		all = append(all, nc)
	}
}

// OnDisk gives a site that has not been started a file system of its own, of so many MiB.
func (s *Site) OnDisk(mebibytes string) {
	s.T.Helper()
	if os.Geteuid() != 0 {
		s.T.Skip("SKIPPED: only root can mount a small file system")
	}
	if err := os.Mkdir(s.Data(), 0o700); err != nil {
		s.T.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", s.Data(), "tmpfs", 0, "mode=0700,size="+mebibytes+"m"); err != nil {
		s.T.Skipf("SKIPPED: no small file system can be mounted here: %v", err)
	}
	s.T.Cleanup(func() {
		if err := syscall.Unmount(s.Data(), syscall.MNT_DETACH); err != nil {
			s.T.Error(err)
		}
	})
}

// FillDisk leaves no byte free, and returns the file that is to go for that.
func (s *Site) FillDisk() string {
	s.T.Helper()
	hog := s.Data() + "/hog"
	if err := os.WriteFile(hog, make([]byte, 400<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		s.T.Fatalf("fill the disk: %v", err)
	}
	return hog
}

// LimitFileSize gives the site's process a file size limit, until end is called.
func (s *Site) LimitFileSize(bytes uint64) (end func()) {
	s.T.Helper()
	set := func(bytes uint64) {
		if err := unix.Prlimit(s.Cmd.Process.Pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: bytes, Max: math.MaxUint64}, nil); err != nil {
			s.T.Fatal(err)
		}
	}
	set(bytes)
	return func() { set(math.MaxUint64) }
}
