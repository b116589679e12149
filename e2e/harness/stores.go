package harness

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// Stored is what 0.1.0 left of two sites, unpacked and being served.
type Stored struct {
	East, West *Site
	Contents   []StoredContent
	Journal    string // file with a journal that was exported to text
}

// StoredContent is what an image held when its site was stored.
type StoredContent struct {
	Site, Image string
	Sum         string // SHA-256 of all of it, or
	Blocks      int    // how many blocks had been acknowledged
}

const StoredBlock = 4096

// OpenStore unpacks an archive and starts both of its sites.
func OpenStore(t *testing.T, archive string) *Stored {
	t.Helper()
	lockStores(t, "tidemark-store.lock")
	dir := unpackStore(t, archive)
	s := &Stored{East: NewSite(t, "east"), West: NewSite(t, "west")}
	s.East.NATS, s.West.NATS = "127.83.17.1:14391", "127.83.17.2:14392"
	for _, at := range []*Site{s.East, s.West} {
		at.Adopt(filepath.Join(dir, at.Name))
		at.Launch()
	}
	s.East.AwaitReady(t)
	s.West.AwaitReady(t)
	s.Journal = filepath.Join(dir, "export.journal")
	s.Contents = ReadExpected(t, filepath.Join(dir, "expected"))
	return s
}

// unpackStore unpacks an archive into a new folder.
func unpackStore(t *testing.T, archive string) (dir string) {
	t.Helper()
	dir = ShortDir(t)
	if err := Unpack(archive, dir); err != nil {
		t.Fatalf("unpack %s: %v", archive, err)
	}
	return dir
}

// Adopt makes a stored folder the data folder of a site that has not been started.
func (s *Site) Adopt(folder string) {
	s.T.Helper()
	s.Flags = append(s.Flags, "--journal-lag-age", "never") // the archive grows older than any limit
	err := os.Rename(folder, s.Data())
	for _, suffix := range []string{".guests", ".guests.stamp"} { // the guestbook, which releases since 0.3.0 keep
		if failed := os.Rename(folder+suffix, s.Data()+suffix); !errors.Is(failed, os.ErrNotExist) {
			err = errors.Join(err, failed)
		}
	}
	if err != nil {
		s.T.Fatal(err)
	}
}

// Unpack lays the folders and files of an archive into a folder.
func Unpack(archive, dir string) error {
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
			if filepath.Base(name) == "lock" { // its time says when an old copy was made
				err = errors.Join(err, os.Chtimes(name, h.ModTime, h.ModTime))
			}
		}
		if err != nil {
			return err
		}
	}
}

// lockStores waits until no other test, in any process, serves a store, and blocks the others until the test ends. Stored
// sites know each other by addresses that cannot be changed, so all archives with those addresses share a lock.
func lockStores(t *testing.T, lock string) {
	t.Helper()
	probe, err := net.Listen("tcp", "127.83.17.1:0")
	if err != nil {
		tier.Missing(t, fmt.Sprintf("a loopback address besides 127.0.0.1: %v", err))
	}
	_ = probe.Close()
	file, err := os.OpenFile(filepath.Join(os.TempDir(), lock), os.O_CREATE|os.O_RDONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() }) // which unlocks it
	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
}

func ReadExpected(t *testing.T, file string) (all []StoredContent) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		part := strings.Split(strings.TrimSuffix(line, "\n"), "|")
		c := StoredContent{Site: part[1], Image: part[2]}
		if part[0] == "sum" {
			c.Sum = part[3]
		} else if c.Blocks, err = strconv.Atoi(part[3]); err != nil {
			t.Fatal(err)
		}
		all = append(all, c)
	}
	return all
}

// Elsewhere reports whether the other site has the image too.
func (c StoredContent) Elsewhere() bool {
	return !strings.HasPrefix(c.Image, "lab/") && !Contains(c.Image, ".conflict-")
}

// Check compares what an image holds at a site with what it held.
func (c StoredContent) Check(at *Site) error {
	if c.Sum != "" {
		got := fmt.Sprintf("%x", at.Digest(c.Image))
		return Unless(got == c.Sum, "%s at %s has another content than was stored", c.Image, at.Name)
	}
	held, dataFollows := 0, false // blocks in a row, and whether any data follows them
	at.Contents(c.Image, func(offset uint64, p []byte) {
		for ; len(p) > 0; p, offset = p[StoredBlock:], offset+StoredBlock {
			number := int(offset / StoredBlock)
			if held == number && bytes.Equal(p[:StoredBlock], bytes.Repeat([]byte{byte(number%251 + 1)}, StoredBlock)) {
				held++
			} else if !bytes.Equal(p[:StoredBlock], make([]byte, StoredBlock)) {
				dataFollows = true
			}
		}
	})
	if held < c.Blocks {
		return fmt.Errorf("%s at %s holds %d blocks, %d were acknowledged", c.Image, at.Name, held, c.Blocks)
	}
	return Unless(!dataFollows, "%s at %s has a hole at block %d, and data after it", c.Image, at.Name, held)
}

// StoreManifest is the file expected.json of an archive.
type StoreManifest struct {
	Sums    [][3]string       // site or node, image, SHA-256
	Blocks  [][3]any          // site or node, image, number of acknowledged blocks
	Moments map[string]string // the SHA-256 of vms/db/disk0 at a mark or position

	// Only the archive "protected" has these.
	Backups      map[string]string // the SHA-256 of vms/db/disk0 in each backup
	Gone         string            // the SHA-256 of vms/db/gone, which was removed
	Acknowledged int               // blocks of vms/db/load
}

// StoredCluster returns the nodes of the archive, which have not been started.
func StoredCluster(t *testing.T, r Release) (*Cluster, StoreManifest) {
	dir, want := r.Unpack(t, "cluster")
	return StoredNodes(t, dir), want
}

// StoredNodes returns the nodes of an unpacked archive, which have not been started.
func StoredNodes(t *testing.T, dir string) *Cluster {
	c := &Cluster{T: t}
	routes := []string{"127.83.18.11:16391", "127.83.18.12:16391", "127.83.18.13:16391"}
	for i, route := range routes {
		n := c.Add("hub", route, routes)
		n.NATS = fmt.Sprintf("127.83.18.%d:14391", 11+i)
		n.Adopt(filepath.Join(dir, n.Node()))
	}
	return c
}

// Unpack unpacks an archive of the second release or a later one.
func (r Release) Unpack(t *testing.T, kind string) (dir string, want StoreManifest) {
	t.Helper()
	dir = r.UnpackWith(t, kind, &want)
	if len(want.Sums) == 0 || len(want.Blocks)+want.Acknowledged == 0 {
		t.Fatalf("expected.json: %+v", want)
	}
	return dir, want
}

// UnpackWith is unpack for an expected.json of any form, which it decodes into want.
func (r Release) UnpackWith(t *testing.T, kind string, want any) (dir string) {
	t.Helper()
	lockStores(t, "tidemark-second.lock")
	dir = r.UnpackAlone(t, kind)
	text, err := os.ReadFile(filepath.Join(dir, "expected.json"))
	if err == nil {
		err = json.Unmarshal(text, want)
	}
	if err != nil {
		t.Fatalf("expected.json: %v", err)
	}
	return dir
}

// UnpackAlone unpacks an archive whose site has no peer. It can be served at any addresses, and so by many tests at once.
func (r Release) UnpackAlone(t *testing.T, kind string) (dir string) {
	t.Helper()
	archives, err := filepath.Glob("../testdata/stores/" + r.commit[:7] + "*-" + kind + ".tar.gz")
	if err != nil || len(archives) != 1 {
		t.Fatalf("the archive %q of %s: %v, %v", kind, r.Version, archives, err)
	}
	return unpackStore(t, archives[0])
}

// StoredSite returns east, west or north of an unpacked archive, which has not been started.
func StoredSite(t *testing.T, dir, name string) *Site {
	s := NewSite(t, name)
	s.NATS = fmt.Sprintf("127.83.18.%d:14391", 1+slices.Index([]string{"east", "west", "north"}, name))
	s.Adopt(filepath.Join(dir, name))
	return s
}

// NumberedBlocks returns the MiB that the images of several archives hold.
func NumberedBlocks() (content []byte) {
	for n := range 256 {
		content = append(content, Filled(byte(n%251+1), StoredBlock)...)
	}
	return content
}
