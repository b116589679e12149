package harness

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/nbd/wire"
	"tidemark/internal/proto/api"
)

const (
	flushedAt = 5 << 20
	NotVoting = "this node does not vote"
)

func flushedBlock() []byte { return bytes.Repeat([]byte("flushed!"), 512) }

func (c *Cluster) FlushBlock(among ...*Site) {
	c.T.Helper()
	Await(c.T, WaitTimeout, "a block is flushed", func() error {
		conn := c.Owner(ClusterImage, among...).Dial(ClusterImage)
		defer HangUp(conn)
		return conn.WriteAt(c.T.Context(), flushedBlock(), flushedAt, true)
	})
	among[0].NoteWrite(ClusterImage, flushedAt, flushedBlock())
}

func (s *Site) HasBlock(export string) bool {
	s.T.Helper()
	conn, read := s.Dial(export), make([]byte, len(flushedBlock()))
	defer HangUp(conn)
	if err := conn.ReadAt(s.T.Context(), read, flushedAt); err != nil {
		s.T.Fatal(err)
	}
	return bytes.Equal(read, flushedBlock())
}

func TextBlock(text string) []byte { return append([]byte(text), make([]byte, 4096-len(text))...) }

// Holds returns an error unless an image begins with blocks of these texts.
func (s *Site) Holds(image string, texts ...string) error {
	var have []string
	s.Contents(image, func(offset uint64, p []byte) {
		for i := 0; offset == 0 && i < len(texts); i++ {
			have = append(have, string(bytes.TrimRight(p[i*4096:][:4096], "\x00")))
		}
	})
	return Unless(slices.Equal(have, texts), "%s holds %q, not %q", image, have, texts)
}

func (s *Site) DemandHolds(image string, texts ...string) {
	s.T.Helper()
	if err := s.Holds(image, texts...); err != nil {
		s.T.Error(err)
	}
}

// Disconnect ends a session with NBD_CMD_DISC.
func Disconnect(t testing.TB, conn *nbdclient.Conn) {
	t.Helper()
	if err := conn.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func DemandEIO(t testing.TB, conn *nbdclient.Conn) {
	t.Helper()
	if err := conn.ReadAt(t.Context(), make([]byte, 512), 0); !errors.Is(err, wire.EIO) {
		t.Fatalf("a read after a loss: %v", err)
	}
}

func Filled(pattern byte, n int) []byte { return bytes.Repeat([]byte{pattern}, n) }

func WrittenClone(s *Site, dir string) {
	s.Must("snap", "create", dir+"/a@base")
	s.Must("snap", "protect", dir+"/a@base")
	s.Must("clone", dir+"/a@base", dir+"/c")
	s.Put(dir+"/c", 70_000, Filled(2, 100_000))
}

// WriteSome writes and flushes.
func WriteSome(t *testing.T, l *Load, s *Site) {
	t.Helper()
	w := l.Start(s)
	w.AwaitWrites(100)
	w.End()
	conn := s.Dial(l.Images[0])
	defer HangUp(conn)
	ctx, cancel := context.WithTimeout(t.Context(), WaitTimeout)
	defer cancel()
	if err := l.Flush(ctx, conn); err != nil {
		t.Fatal(err)
	}
}

// RefuseOpen fails the test if an image can be opened.
func RefuseOpen(t *testing.T, s *Site, image string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), WaitTimeout)
	defer cancel()
	conn, err := nbdclient.Dial(ctx, "unix", s.Socket, image)
	if err == nil {
		HangUp(conn)
		t.Errorf("%s is served at %s", image, s.Name)
	}
}

// RefuseWrites fails the test if an image can be written.
func RefuseWrites(t *testing.T, s *Site, image string) {
	t.Helper()
	conn := s.Dial(image)
	defer HangUp(conn)
	ctx, cancel := context.WithTimeout(t.Context(), WaitTimeout)
	defer cancel()
	if !conn.ReadOnly() {
		t.Errorf("%s at %s is not a read-only export", image, s.Name)
	}
	if err := conn.WriteAt(ctx, make([]byte, 4096), 0, false); err == nil {
		t.Errorf("%s at %s took a write", image, s.Name)
	}
}

func Incompressible(n int) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(p) // never fails
	return p
}

// Mark fills the first block of a directory's image with a byte.
func (s *Site) Mark(dir string, pattern byte) {
	s.T.Helper()
	s.Must("image", "fill", dir+"/disk", "--offset", "0", "--length", "4KiB", "--pattern", fmt.Sprintf("%02x", pattern))
}

// Marked reads that byte.
func (s *Site) Marked(image string) (pattern byte) {
	s.T.Helper()
	s.Contents(image, func(offset uint64, p []byte) {
		if offset == 0 {
			pattern = p[0]
		}
	})
	return pattern
}

// DemandReads checks the beginning of an image, and hangs up.
func DemandReads(t *testing.T, conn *nbdclient.Conn, want []byte) {
	t.Helper()
	defer HangUp(conn)
	got := make([]byte, len(want))
	if err := conn.ReadAt(t.Context(), got, 0); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("the image does not have what was written: %v", err)
	}
}

// WriteNoise writes data that cannot be compressed, and returns them.
func (s *Site) WriteNoise(random *rand.Rand, image string, offset, length int) []byte {
	s.T.Helper()
	p := make([]byte, length)
	for i := range p {
		p[i] = byte(random.Uint32())
	}
	conn := s.Dial(image)
	if err := conn.WriteAt(s.T.Context(), p, uint64(offset), true); err != nil {
		s.T.Fatal(err)
	}
	if err := conn.Close(s.T.Context()); err != nil {
		s.T.Fatal(err)
	}
	return p
}

func (s *Site) ReadAll(image string) (all []byte) {
	s.Contents(image, func(_ uint64, p []byte) { all = append(all, p...) })
	return all
}

func (s *Site) ImageNames(dir string) (names []string) {
	for _, image := range Query[[]api.Image](s, "image", "list", dir) {
		names = append(names, image.Image)
	}
	return names
}

// AwaitHolds waits until a site is an image's primary, and checks its first blocks.
func (s *Site) AwaitHolds(image string, texts ...string) {
	s.T.Helper()
	Await(s.T, WaitTimeout, s.Node()+" owns "+image, func() error {
		conn, err := s.Writable(s.T.Context(), image)
		if err == nil {
			HangUp(conn)
		}
		return err
	})
	s.DemandHolds(image, texts...)
}

// Fresh returns bytes that no compression makes fewer.
func Fresh(t testing.TB, n int) []byte {
	data := make([]byte, n)
	seed := [32]byte{byte(n)}
	for i := range seed {
		seed[i] = byte(seeded.Rand(t).Uint32())
	}
	_, _ = rand.NewChaCha8(seed).Read(data) // never fails
	return data
}

// Put writes to an image, and flushes.
func (s *Site) Put(image string, offset uint64, data []byte) {
	s.T.Helper()
	conn := s.Dial(image)
	ctx, cancel := context.WithTimeout(s.T.Context(), WaitTimeout)
	defer cancel()
	if err := errors.Join(conn.WriteAt(ctx, data, offset, true), conn.Close(ctx)); err != nil {
		s.T.Fatalf("write to %s at %s: %v", image, s.Name, err)
	}
	s.NoteWrite(image, offset, data)
}

// WriteSafely begins a FUA write, and returns where its answer comes.
func WriteSafely(ctx context.Context, conn *nbdclient.Conn) <-chan error {
	answer := make(chan error, 1)
	go func() { answer <- conn.WriteAt(ctx, make([]byte, 4096), 0, true) }()
	return answer
}
