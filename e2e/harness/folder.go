package harness

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// RepairedBytes is how much of ClusterImage the tests of repairs write.
const RepairedBytes = 64 << 10

// BackUp copies the data folder of a stopped node, and returns what puts the copy in its place.
func (s *Site) BackUp(t *testing.T) (restore func()) {
	t.Helper()
	backup := filepath.Join(t.TempDir(), "backup")
	RunTool(t, "", "cp", "-a", "--sparse=always", s.Data(), backup)
	return func() {
		t.Helper()
		s.EmptyData(t)
		RunTool(t, "", "cp", "-a", "--sparse=always", backup+"/.", s.Data())
		RunTool(t, "", "sync", "-f", s.Data()) // a power cut may follow
		RunTool(t, "", "rm", "-r", backup)
	}
}

// EmptyData leaves the folder itself, which may be a mount point.
func (s *Site) EmptyData(t *testing.T) {
	t.Helper()
	RunTool(t, "", "find", s.Data(), "-mindepth", "1", "-delete")
}

// RemoveStampFile leaves a node as it is after a rollback of its whole machine.
func (s *Site) RemoveStampFile() {
	if err := os.Remove(s.Data() + ".guests.stamp"); err != nil {
		s.T.Fatal(err)
	}
}

// AwaitSeen waits until s has recorded the present age of each other node's store. A node that has just joined serves
// before the others have done that.
func (s *Site) AwaitSeen(others ...*Site) {
	s.T.Helper()
	type stamps struct {
		Stamp int64
		Seen  map[string]int64
	}
	read := func(n *Site) (record stamps) {
		text, err := os.ReadFile(filepath.Join(n.Data(), "nats", "stamp.json"))
		if err := cmp.Or(err, json.Unmarshal(text, &record)); err != nil {
			s.T.Fatal(err)
		}
		return record
	}
	for _, n := range others {
		stamp := read(n).Stamp
		Await(s.T, WaitTimeout, s.Node()+" has seen "+n.Node(), func() error { return Unless(read(s).Seen[n.Node()] >= stamp, "not yet") })
	}
}

// LoseMajority flushes a block at n1 and n2 while n3 is down, and kills both. It returns what gives n1 a copy of its
// folder from before that, which n3 knows to be older only if seen is set.
func LoseMajority(t *testing.T, seen bool) (c *Cluster, restore func()) {
	t.Helper()
	tier.Long(t)
	t.Parallel()
	c, _ = ThreeMasters(t)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	c.AwaitWhole(ClusterDirectory)
	n1.Terminate()
	restore = n1.BackUp(t)
	if seen {
		c.Start(n1)
		c.AwaitWhole(ClusterDirectory)
		n3.AwaitSeen(n1)
	}
	n3.Terminate()
	if !seen {
		c.Start(n1)
		n2.AwaitSeen(n1)
	}
	c.FlushBlock(n1, n2)
	Await(t, WaitTimeout, "n2 has applied the block", func() error { return Unless(n2.HasBlock(ClusterImage), "not yet") })
	n2.Kill()
	n1.Kill()
	return c, restore
}

func RemoveAll(t *testing.T, path string) {
	t.Helper()
	if err := os.RemoveAll(path); err != nil {
		t.Fatal(err)
	}
}

// BlockLayers replaces the folder of a copy's layers by a file, and returns its name.
func (s *Site) BlockLayers(dir string) string {
	s.T.Helper()
	layers := filepath.Dir(s.FirstLayer(dir))
	if err := errors.Join(os.RemoveAll(layers), os.WriteFile(layers, nil, 0o600)); err != nil {
		s.T.Fatal(err)
	}
	return layers
}

// StoreKept keeps a copy of the NATS store of a stopped site; putBack puts the copy in the
// store's place, and returns what exchanges them again.
func StoreKept(t *testing.T, s *Site) (putBack func() (undo func())) {
	t.Helper()
	store, old := filepath.Join(s.Data(), "nats"), filepath.Join(s.Dir, "old")
	if err := os.CopyFS(old, os.DirFS(store)); err != nil {
		t.Fatal(err)
	}
	moved := filepath.Join(s.Dir, "aside")
	exchange := func(from, to string) {
		if err := errors.Join(os.Rename(store, to), os.Rename(from, store)); err != nil {
			t.Fatal(err)
		}
	}
	return func() func() {
		exchange(old, moved)
		return func() { exchange(moved, old) }
	}
}

// SpoilStored changes a byte of the block that holds content, in the layer files of an idle node.
func (s *Site) SpoilStored(content []byte) {
	s.T.Helper()
	layers, _ := filepath.Glob(filepath.Join(s.Data(), "replicas", "*", "layers", "*.img")) // the pattern is valid
	for _, file := range layers {
		data, err := os.ReadFile(file)
		if at := bytes.Index(data, content); err == nil && at >= 0 {
			data[at] ^= 1
			if err := os.WriteFile(file, data, 0o600); err != nil {
				s.T.Fatal(err)
			}
			return
		}
	}
	s.T.Fatalf("none of %v has the content", layers)
}

// ScrubFinds scrubs a directory, and demands that it repairs so many blocks and leaves no damage.
func (s *Site) ScrubFinds(dir string, repaired uint64) {
	s.T.Helper()
	got := Query[struct {
		Repaired uint64 `json:"repaired_blocks"`
		Damaged  uint64 `json:"damaged_blocks"`
	}](s, "scrub", dir, "--wait")
	if got.Repaired != repaired || got.Damaged != 0 {
		s.T.Errorf("the scrub at %s: %+v, want %d repaired", s.Node(), got, repaired)
	}
}

// IDOf returns the id of a directory at the site.
func (s *Site) IDOf(dir string) string {
	s.T.Helper()
	return Query[struct {
		ID string `json:"id"`
	}](s, "mirror", "dirmap", dir).ID
}

// FirstLayer returns the file of a directory's first image at a node.
func (s *Site) FirstLayer(dir string) string {
	return filepath.Join(s.Data(), "replicas", s.IDOf(dir), "layers", "1.img")
}

// OverwriteLayer changes the file of a directory's first image, as a faulty disk may.
func (s *Site) OverwriteLayer(dir string, data []byte, offset int64) {
	s.T.Helper()
	file, err := os.OpenFile(s.FirstLayer(dir), os.O_WRONLY, 0)
	if err == nil {
		_, err = file.WriteAt(data, offset)
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		s.T.Fatal(err)
	}
}

// AwaitIntactLayer waits until a node's file of ClusterImage begins with want.
func (s *Site) AwaitIntactLayer(want []byte) {
	s.T.Helper()
	file := s.FirstLayer(ClusterDirectory)
	Await(s.T, WaitTimeout, "the file at "+s.Node()+" is intact", func() error {
		got, err := os.ReadFile(file)
		return errors.Join(err, Unless(bytes.HasPrefix(got, want), "it differs"))
	})
}
