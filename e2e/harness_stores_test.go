package e2e_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// stored is what 0.1.0 left of two sites, unpacked and being served.
type stored struct {
	east, west *site
	contents   []storedContent
	journal    string // file with a journal that was exported to text
}

// storedContent is what an image held when its site was stored.
type storedContent struct {
	site, image string
	sum         string // SHA-256 of all of it, or
	blocks      int    // how many blocks had been acknowledged
}

const storedBlock = 4096

// openStore unpacks an archive and starts both of its sites.
func openStore(t *testing.T, archive string) *stored {
	t.Helper()
	dir := unpackStore(t, archive, "tidemark-store.lock")
	s := &stored{east: newSite(t, "east"), west: newSite(t, "west")}
	s.east.nats, s.west.nats = "127.83.17.1:14391", "127.83.17.2:14392"
	for _, at := range []*site{s.east, s.west} {
		at.adopt(filepath.Join(dir, at.name))
		at.launch()
	}
	s.east.awaitReady(t)
	s.west.awaitReady(t)
	s.journal = filepath.Join(dir, "export.journal")
	s.contents = readExpected(t, filepath.Join(dir, "expected"))
	return s
}

// unpackStore unpacks an archive into a new folder. Stored sites know each other by addresses that cannot be
// changed, so the test first takes a lock, which all archives with those addresses share.
func unpackStore(t *testing.T, archive, lock string) (dir string) {
	t.Helper()
	lockStores(t, lock)
	dir = shortDir(t)
	if err := unpack(archive, dir); err != nil {
		t.Fatalf("unpack %s: %v", archive, err)
	}
	return dir
}

// adopt makes a stored folder the data folder of a site that has not been started.
func (s *site) adopt(folder string) {
	s.t.Helper()
	s.flags = append(s.flags, "--journal-lag-age", "never") // the archive grows older than any limit
	err := os.Rename(folder, s.data())
	for _, suffix := range []string{".guests", ".guests.stamp"} { // the guestbook, which releases since 0.3.0 keep
		if failed := os.Rename(folder+suffix, s.data()+suffix); !errors.Is(failed, os.ErrNotExist) {
			err = errors.Join(err, failed)
		}
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// unpack lays the folders and files of an archive into a folder.
func unpack(archive, dir string) error {
	file, err := os.Open(archive)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }() // only read
	packed, err := gzip.NewReader(file)
	if err != nil {
		return err
	}
	for files := tar.NewReader(packed); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		name := filepath.Join(dir, filepath.FromSlash(h.Name))
		switch h.Typeflag {
		case tar.TypeDir:
			err = os.MkdirAll(name, 0o700)
		case tar.TypeLink: // a layer that two directories share
			err = os.Link(filepath.Join(dir, filepath.FromSlash(h.Linkname)), name)
		default:
			var content []byte // no file is large
			content, err = io.ReadAll(files)
			err = errors.Join(err, os.WriteFile(name, content, 0o600))
		}
		if err != nil {
			return err
		}
	}
}

// storeQueues has a mutex for each lock of [lockStores]. The tests of one run wait there, so that they need no deadline.
var storeQueues sync.Map

// lockStores waits until no other test, in any process, serves a store, and blocks the others until the test ends.
func lockStores(t *testing.T, lock string) {
	t.Helper()
	probe, err := net.Listen("tcp", "127.83.17.1:0")
	if err != nil {
		sitetest.Missing(t, fmt.Sprintf("a loopback address besides 127.0.0.1: %v", err))
	}
	_ = probe.Close()
	queue, _ := storeQueues.LoadOrStore(lock, new(sync.Mutex))
	queue.(*sync.Mutex).Lock()
	t.Cleanup(queue.(*sync.Mutex).Unlock)
	file, err := os.OpenFile(filepath.Join(os.TempDir(), lock), os.O_CREATE|os.O_RDONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() }) // which unlocks it
	await(t, 2*waitTimeout, "another run ends", func() error {
		return syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	})
}

func readExpected(t *testing.T, file string) (all []storedContent) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		part := strings.Split(strings.TrimSuffix(line, "\n"), "|")
		c := storedContent{site: part[1], image: part[2]}
		if part[0] == "sum" {
			c.sum = part[3]
		} else if c.blocks, err = strconv.Atoi(part[3]); err != nil {
			t.Fatal(err)
		}
		all = append(all, c)
	}
	return all
}

// elsewhere reports whether the other site has the image too.
func (c storedContent) elsewhere() bool {
	return !strings.HasPrefix(c.image, "lab/") && !contains(c.image, ".conflict-")
}

// check compares what an image holds at a site with what it held.
func (c storedContent) check(at *site) error {
	if c.sum != "" {
		got := fmt.Sprintf("%x", at.digest(c.image))
		return unless(got == c.sum, "%s at %s has another content than was stored", c.image, at.name)
	}
	held, dataFollows := 0, false // blocks in a row, and whether any data follows them
	at.contents(c.image, func(offset uint64, p []byte) {
		for ; len(p) > 0; p, offset = p[storedBlock:], offset+storedBlock {
			number := int(offset / storedBlock)
			if held == number && bytes.Equal(p[:storedBlock], bytes.Repeat([]byte{byte(number%251 + 1)}, storedBlock)) {
				held++
			} else if !bytes.Equal(p[:storedBlock], make([]byte, storedBlock)) {
				dataFollows = true
			}
		}
	})
	if held < c.blocks {
		return fmt.Errorf("%s at %s holds %d blocks, %d were acknowledged", c.image, at.name, held, c.blocks)
	}
	return unless(!dataFollows, "%s at %s has a hole at block %d, and data behind it", c.image, at.name, held)
}
