package repo

import (
	"context"
	"slices"

	"tidemark/internal/base/lists"
)

// readerHeadsMax is how many heads a [Reader] requests at a time. They are small, and a user waits for all of a directory.
const readerHeadsMax = 32

// Reader reads single objects of a repository. It never writes, not even a record of damage, and its caller bounds the
// chunks in flight. Its methods may be called concurrently.
type Reader struct{ r *Repository }

// OpenReader is [Open] for a [Reader]. That changes nothing and checks what it reads, so it is bound to no [Place], and
// goes on when its disk is mounted again.
func OpenReader(ctx context.Context, s Storage, password string) (*Reader, error) {
	r, err := open(ctx, s, password)
	return &Reader{r}, err
}

// Fingerprint is the same for all copies of a repository, under any password, and for no other.
func (r *Reader) Fingerprint() string { return r.r.fingerprint() }

// ChunkBytes returns the size of the repository's chunks.
func (r *Reader) ChunkBytes() uint64 { return r.r.ChunkBytes() }

// List returns the backups of a directory, including the lost ones, and those moments of its continuous backups that c
// may choose. See [Repository.ListWithLost] and [Repository.WithMoments].
func (r *Reader) List(ctx context.Context, directory string, c Chooser) ([]Listed, error) {
	whole, err := r.r.listWithLost(ctx, directory, readerHeadsMax)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(whole, Listed.IsBase) {
		_ = r.r.ReadFindings(ctx) // known damage only rules out some moments, so the listing works without it
	}
	return r.r.WithMoments(ctx, whole, c)
}

// Get is [Repository.Get].
func (r *Reader) Get(ctx context.Context, id string) (Backup, error) { return r.r.Get(ctx, id) }

// Chunk is a line of an image's list.
type Chunk struct {
	Offset uint64 `json:"offset"`
	Name   string `json:"name"`
}

// ReadList returns the chunks in one part of an image's list. name is an element of [Image].Lists. A part without
// chunks counts as damaged.
func (r *Reader) ReadList(ctx context.Context, name string) ([]Chunk, error) {
	entries, err := r.r.getPart(ctx, name)
	if err == nil && len(entries) == 0 {
		err = damaged(name, "it is empty")
	}
	return lists.Map(entries, func(e entry) Chunk { return Chunk{e.offset, string(e.chunk)} }), err
}

// ReadChunk returns the checked content of a chunk that [Reader.ReadList] has named, or of a pack of an [Overlay].
func (r *Reader) ReadChunk(ctx context.Context, name string) ([]byte, error) {
	if packPattern.MatchString(name) {
		return r.r.getPack(ctx, name, nil)
	}
	return r.r.getChunk(ctx, chunkName(name), nil, func(chunkName) {})
}
