package repo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
)

const (
	testChunk    = ChunkBytesMin
	testPassword = "correct horse"
)

// memory is storage that fails the test if a name is used twice.
type memory struct {
	t       *testing.T
	mu      sync.Mutex
	objects map[string][]byte
	used    map[string]bool
}

func (m *memory) Prepare(context.Context) error { return nil }

func (m *memory) Put(_ context.Context, name string, data []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.used[name] && !strings.HasPrefix(name, discardedFolder) {
		m.t.Errorf("the name %s is used twice", name)
	}
	m.objects[name], m.used[name] = data, true
	return nil
}

func (m *memory) Get(_ context.Context, name string, limit int) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	data, ok := m.objects[name]
	if !ok {
		return nil, fs.ErrNotExist
	}
	return data[:min(len(data), limit)], nil
}

func (m *memory) List(_ context.Context, prefix string, each func(string)) error {
	for _, name := range m.under(prefix) {
		if path.Dir(name) == path.Dir(prefix+"x") {
			each(name)
		}
	}
	return nil
}

func (m *memory) Delete(_ context.Context, name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.objects, name)
	return nil
}

// under returns the sorted names that begin with prefix, in any folder.
func (m *memory) under(prefix string) (found []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name := range m.objects {
		if strings.HasPrefix(name, prefix) {
			found = append(found, name)
		}
	}
	slices.Sort(found)
	return found
}

// save returns a function that puts the storage back to its present state.
func (m *memory) save() (restore func()) {
	objects, used := maps.Clone(m.objects), maps.Clone(m.used)
	return func() { m.objects, m.used = maps.Clone(objects), maps.Clone(used) }
}

// flip damages an object.
func (m *memory) flip(name string) {
	data := bytes.Clone(m.objects[name])
	data[len(data)-1] ^= 1
	m.objects[name] = data
}

// hooked is storage whose requests pass through a function, if that is set.
type hooked struct {
	*memory
	around func(verb, name string, request func() error) error
}

func (h *hooked) do(verb, name string, request func() error) error {
	if h.around == nil {
		return request()
	}
	return h.around(verb, name, request)
}

func (h *hooked) Put(ctx context.Context, name string, data []byte) error {
	return h.do("put", name, func() error { return h.memory.Put(ctx, name, data) })
}

func (h *hooked) Get(ctx context.Context, name string, limit int) (data []byte, err error) {
	err = h.do("get", name, func() (err error) {
		data, err = h.memory.Get(ctx, name, limit)
		return err
	})
	return data, err
}

func (h *hooked) List(ctx context.Context, prefix string, each func(string)) error {
	return h.do("list", prefix, func() error { return h.memory.List(ctx, prefix, each) })
}

func (h *hooked) Delete(ctx context.Context, name string) error {
	return h.do("delete", name, func() error { return h.memory.Delete(ctx, name) })
}

var errKilled = errors.New("killed")

// killAt makes the nth change and all later requests fail. That change takes effect if arrives is set.
func (h *hooked) killAt(n int, arrives bool) {
	var mu sync.Mutex
	h.around = func(verb, _ string, request func() error) error {
		mu.Lock()
		defer mu.Unlock()
		if n >= 0 && (verb == "put" || verb == "delete") {
			if n--; n < 0 && arrives {
				_ = request()
			}
		}
		if n < 0 {
			return errKilled
		}
		return request()
	}
}

// node is a process that uses a repository.
type node struct {
	*Repository
	*hooked
}

func newNode(t *testing.T) node {
	m := &memory{t: t, objects: map[string][]byte{}, used: map[string]bool{}}
	if _, err := Init(t.Context(), m, testPassword, Settings{ChunkBytes: testChunk, WorkFactor: 1}); err != nil {
		t.Fatal(err)
	}
	return openNode(m)
}

func openNode(m *memory) node {
	h := &hooked{memory: m}
	r, err := Open(m.t.Context(), h, testPassword)
	if err != nil {
		m.t.Fatal(err)
	}
	r.limits = limits{partChunks: 3, passChunks: 1 << 20, recordChunks: 4}
	return node{r, h}
}

// snapshot is a [Content] whose chunks each repeat one byte.
type snapshot struct {
	uuid   string
	size   uint64
	chunks map[uint64]byte // by index; a zero is allocated, but reads as zeroes
	bases  map[string]*snapshot
	reads  atomic.Int64
}

var snapshots atomic.Int64

// newSnapshot returns a snapshot that has one chunk for each byte of content. A space is a hole.
func newSnapshot(content string, bases ...*snapshot) *snapshot {
	s := &snapshot{uuid: fmt.Sprint("snapshot-", snapshots.Add(1)), size: uint64(len(content)) * testChunk, chunks: map[uint64]byte{}, bases: map[string]*snapshot{}}
	for i, b := range []byte(content) {
		if b != ' ' {
			s.chunks[uint64(i)] = b
		}
	}
	for _, base := range append(bases, s) {
		s.bases[base.uuid] = base
	}
	return s
}

func (s *snapshot) NextData(offset uint64) (uint64, error) {
	next := s.size
	for index := range s.chunks {
		if index*testChunk >= offset {
			next = min(next, index*testChunk)
		}
	}
	return next, nil
}

func (s *snapshot) Knows(uuid string) bool { return s.bases[uuid] != nil }

func (s *snapshot) Changed(uuid string, offset, _ uint64) bool {
	return !s.Knows(uuid) || s.bases[uuid].chunks[offset/testChunk] != s.chunks[offset/testChunk]
}

func (s *snapshot) Checksums(_ context.Context, uuid string) string {
	return fmt.Sprint(s.bases[uuid].chunks)
}

func (s *snapshot) ReadAt(_ context.Context, p []byte, offset uint64) error {
	s.reads.Add(1)
	copy(p, bytes.Repeat([]byte{s.chunks[offset/testChunk]}, len(p)))
	return nil
}

// counter is a [Meter] without a limit.
type counter struct{ expected, done atomic.Uint64 }

func (c *counter) Expect(bytes uint64)                       { c.expected.Add(bytes) }
func (c *counter) Admit(ctx context.Context, _ uint64) error { return ctx.Err() }
func (c *counter) Done(bytes uint64)                         { c.done.Add(bytes) }

// headFor describes a backup of some snapshots. Later calls give later times.
func headFor(directory string, all ...*snapshot) (Backup, []Content) {
	now := events.Instant(snapshots.Add(1))
	b := Backup{ID: NewID(directory, time.Now()), Directory: directory, Writer: directory, Time: now, Started: now}
	var contents []Content
	for i, s := range all {
		b.Images = append(b.Images, Image{Names: []string{fmt.Sprint("disk", i)}, Size: s.size, Snapshot: s.uuid})
		contents = append(contents, s)
	}
	return b, contents
}

func (n node) try(all ...*snapshot) (Backup, error) {
	b, contents := headFor("vms/db", all...)
	m := &counter{}
	b, err := n.Create(n.t.Context(), b, contents, m)
	if err == nil && (m.done.Load() != m.expected.Load() || m.done.Load() != b.ReadBytes) {
		n.t.Errorf("%d bytes were expected, %d done, and %d read", m.expected.Load(), m.done.Load(), b.ReadBytes)
	}
	return b, err
}

func (n node) backUp(all ...*snapshot) Backup {
	n.t.Helper()
	b, err := n.try(all...)
	n.must(err)
	return b
}

func (n node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n node) prune() int {
	n.t.Helper()
	deleted, err := n.Prune(n.t.Context())
	n.must(err)
	return deleted
}

// differs returns an error unless a backup restores as some snapshots.
func (n node) differs(id string, all ...*snapshot) error {
	b, err := n.Repository.Get(n.t.Context(), id)
	if err != nil {
		return err
	}
	for i, s := range all {
		var mu sync.Mutex
		got, want := map[uint64]string{}, map[uint64]string{}
		for index, fill := range s.chunks {
			if offset := index * testChunk; fill != 0 {
				want[offset] = strings.Repeat(string([]byte{fill}), int(min(testChunk, s.size-offset)))
			}
		}
		err := n.Read(n.t.Context(), id, b.Images[i], &counter{}, func(_ context.Context, p []byte, offset uint64) error {
			mu.Lock()
			defer mu.Unlock()
			got[offset] = string(p)
			return nil
		})
		if err != nil {
			return err
		}
		if b.Images[i].Size != s.size || !maps.Equal(got, want) {
			return fmt.Errorf("image %d of backup %s differs from %v", i, id, s.chunks)
		}
	}
	return nil
}

// removeAll removes every backup, and fails the test unless only the key and the notes of discards are left.
func (n node) removeAll() {
	n.t.Helper()
	all, err := n.Repository.List(n.t.Context(), "")
	n.must(err)
	for _, l := range all {
		n.must(n.Remove(n.t.Context(), l.ID))
	}
	n.prune()
	for _, name := range n.under("") {
		if !strings.HasPrefix(name, keysFolder) && !strings.HasPrefix(name, discardedFolder) {
			n.t.Errorf("%s is left", name)
		}
	}
}
