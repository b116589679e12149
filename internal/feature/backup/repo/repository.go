package repo

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"syscall"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
	"golang.org/x/sync/errgroup"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/processors"
)

// Storage stores objects by name. A name is a path with slashes. Its methods may be called concurrently.
type Storage interface {
	// Prepare creates the folder or the bucket, unless it exists.
	Prepare(ctx context.Context) error
	// Put stores an object whole and durably, or not at all. After an error it may still arrive. It may keep data.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns an object, or at most limit bytes of it. The error for a missing object matches [fs.ErrNotExist],
	// and that for one on a bad part of a disk [syscall.EIO].
	Get(ctx context.Context, name string, limit int) ([]byte, error)
	// List calls each with the names that begin with prefix, in any order. Only names in prefix's own folder count.
	List(ctx context.Context, prefix string, each func(name string)) error
	// Delete deletes an object. A missing one is no error.
	Delete(ctx context.Context, name string) error
}

// Bucket is [Storage] with the features of S3 that a repository must allow for.
type Bucket interface {
	// ListArchived is List, and also tells sizes, and which objects are in an archive. Get fails for those with [ErrArchived].
	ListArchived(ctx context.Context, prefix string, each func(name string, bytes uint64, archived bool)) error
	// KeepsVersions reports whether deleted objects are known to stay, as old versions.
	KeepsVersions(ctx context.Context) bool
}

// ErrArchived is matched by the error for an object that the storage has, but does not hand out.
var ErrArchived = errors.New("in an archive storage class, such as GLACIER or DEEP_ARCHIVE: " +
	"have the S3 service restore the archived objects, and exempt the repository from the bucket's lifecycle rule")

// The folders of a repository.
const (
	keysFolder      = "keys/"
	chunksFolder    = "chunks/"
	listsFolder     = "lists/"
	pendingFolder   = "pending/"
	backupsFolder   = "backups/"
	discardedFolder = "discarded/"
	removedFolder   = "removed/"
	pruningFolder   = "pruning/"
	damagedFolder   = "damaged/"
	segmentsFolder  = "segments/"
	blocksFolder    = "blocks/"
	findingsFolder  = "findings/"
	// TempFolder is where a [Storage] may keep an object until it is whole, under the last element of its name, a dot and
	// a number. A prune deletes the chunks and parts that a killed backup has left there.
	TempFolder = "tmp/"
)

const (
	// objectBytesMax bounds the content of an object, and objectOverhead what compression and encryption add to that.
	objectBytesMax = 32 << 20
	objectOverhead = 1 << 20
	// requestsMax is how many requests one piece of work sends at a time.
	requestsMax = 8
	// inFlightBytes bounds the chunks that all work on a repository holds at a time. Each takes 3 or 4 times its size.
	inFlightBytes = 16 << 20
)

// limits bound memory. Tests lower them.
type limits struct {
	partChunks   int // in one part of a list
	passChunks   int // in the set of one pass
	recordChunks int // in one announcement, or record of damage
}

// Repository is an open repository. Its methods may be called concurrently.
type Repository struct {
	storage Storage
	place   Place
	key     key
	limits  limits
	table   *DamageTable
	encoder *zstd.Encoder
	decoder *zstd.Decoder
	slots   chan struct{} // one for each chunk in flight
	buffers sync.Pool     // of *[]byte
}

func newRepository(s Storage, k key) (*Repository, error) {
	slots := min(max(inFlightBytes/k.ChunkBytes, 1), requestsMax)
	coders := min(slots, processors.Count())
	// Encryption authenticates the content, so a checksum would add nothing.
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false),
		zstd.WithEncoderConcurrency(coders), zstd.WithWindowSize(1<<20), zstd.WithZeroFrames(true))
	if err != nil {
		return nil, err
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(coders), zstd.WithDecoderMaxMemory(objectBytesMax))
	if err != nil {
		return nil, err
	}
	return &Repository{
		storage: s, key: k, table: NewDamageTable(), encoder: encoder, decoder: decoder, slots: make(chan struct{}, slots),
		limits:  limits{partChunks: 8 << 10, passChunks: 1 << 20, recordChunks: 32 << 10},
		buffers: sync.Pool{New: func() any { return new([]byte) }},
	}, nil
}

// ChunkBytes returns the size of the repository's chunks.
func (r *Repository) ChunkBytes() uint64 { return uint64(r.key.ChunkBytes) }

// withBuffer calls f with an empty buffer, and retains the one that f returns for later calls.
func (r *Repository) withBuffer(f func([]byte) ([]byte, error)) (err error) {
	buffer, _ := r.buffers.Get().(*[]byte)
	defer r.buffers.Put(buffer)
	*buffer, err = f((*buffer)[:0])
	return err
}

// put compresses, encrypts and stores an object, and returns its size.
func (r *Repository) put(ctx context.Context, name string, content []byte) (int, error) {
	if len(content) > objectBytesMax {
		return 0, fault.New(fault.NoSpace, "%s would have %d bytes, and the limit is %d", name, len(content), objectBytesMax)
	}
	var sealed []byte
	err := r.withBuffer(func(packed []byte) (_ []byte, err error) {
		packed = r.encoder.EncodeAll(content, slices.Grow(packed, r.encoder.MaxEncodedSize(len(content))))
		sealed, err = encrypt(packed, r.key.identity.Recipient())
		return packed, err
	})
	if err != nil {
		return 0, err
	}
	return len(sealed), r.storage.Put(ctx, name, sealed)
}

// get appends the content of an object to buffer. [IsLost] matches its error if the object is missing or damaged.
func (r *Repository) get(ctx context.Context, name string, buffer []byte) ([]byte, error) {
	limit := objectBytesMax
	boundedByChunk := strings.HasPrefix(name, chunksFolder) || strings.HasPrefix(name, blocksFolder) ||
		strings.HasPrefix(name, segmentsFolder)
	// Many of these objects are read at once. Without the lower limit, a storage that returns oversized objects could
	// make them take far more memory.
	if boundedByChunk {
		limit = r.key.ChunkBytes
	}
	sealed, err := r.storage.Get(ctx, name, limit+objectOverhead)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return buffer, lostObject(name, "%s is %w", name, errMissing)
	case errors.Is(err, ErrArchived):
		return buffer, lostObject(name, "%s is %w", name, ErrArchived)
	case errors.Is(err, syscall.EIO): // file systems with checksums report all damage so
		return buffer, damaged(name, syscall.EIO.Error())
	case err != nil:
		return buffer, err
	}

	err = r.withBuffer(func(packed []byte) (_ []byte, err error) {
		if packed, err = decrypt(sealed, r.key.identity, packed); err == nil {
			buffer, err = r.decoder.DecodeAll(packed, buffer)
		}
		return packed, err
	})
	if _, foreign := errors.AsType[*age.NoIdentityMatchError](err); foreign {
		return buffer, lostObject(name, "%s is %w: %w", name, errDamaged, errOtherKey)
	} else if err != nil {
		return buffer, damaged(name, err.Error())
	}
	return buffer, nil
}

// checkExists fails with [errMissing] if there is no such object. Unlike a listing, it costs little in a bucket.
func (r *Repository) checkExists(ctx context.Context, name string) error {
	_, err := r.storage.Get(ctx, name, 1)
	if errors.Is(err, fs.ErrNotExist) {
		return fault.New(fault.Corrupt, "%s is %w", name, errMissing)
	}
	return err
}

var (
	errMissing  = errors.New("missing")
	errDamaged  = errors.New("damaged")
	errOtherKey = errors.New("the repository's key does not fit it")
)

// lostError says that an object is lost.
type lostError struct {
	error
	object string
}

func (e *lostError) Unwrap() error { return e.error }

func lostObject(name, format string, args ...any) error {
	return &lostError{fault.New(fault.Corrupt, format, args...), name}
}

func damaged(name, why string) error {
	return lostObject(name, "%s is %w: %.120s", name, errDamaged, why)
}

// IsLost reports whether an error means that an object is missing, damaged or archived, rather than out of reach.
func IsLost(err error) bool {
	return errors.Is(err, errMissing) || errors.Is(err, errDamaged) || errors.Is(err, ErrArchived)
}

func encrypt(content []byte, to age.Recipient) ([]byte, error) {
	sealed := bytes.NewBuffer(make([]byte, 0, len(content)+len(content)/4096+512)) // age adds a header, and 16 bytes to 64 KiB
	w, err := age.Encrypt(sealed, to)
	if err != nil {
		return nil, fmt.Errorf("encrypt: %w", err)
	}
	_, err = w.Write(content)
	err = errors.Join(err, w.Close())
	return sealed.Bytes(), err
}

func decrypt(sealed []byte, with age.Identity, buffer []byte) ([]byte, error) {
	content, err := age.Decrypt(bytes.NewReader(sealed), with)
	if err != nil {
		return buffer, err
	}
	out := bytes.NewBuffer(slices.Grow(buffer, len(sealed)+bytes.MinRead))
	_, err = io.Copy(out, content)
	return out.Bytes(), err
}

// names returns the sorted names that begin with prefix.
func names(ctx context.Context, s Storage, prefix string) (all []string, err error) {
	err = s.List(ctx, prefix, func(name string) { all = append(all, name) })
	slices.Sort(all)
	return all, err
}

// inParallel calls f for each item, for at most [requestsMax] at a time, until one fails.
func inParallel[T any](ctx context.Context, items []T, f func(ctx context.Context, i int, item T) error) error {
	return inParallelUpTo(ctx, requestsMax, items, f)
}

func inParallelUpTo[T any](ctx context.Context, most int, items []T, f func(ctx context.Context, i int, item T) error) error {
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(most)
	for i, item := range items {
		if inner.Err() != nil {
			break
		}
		group.Go(func() error { return f(inner, i, item) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return ctx.Err() // items may have been skipped
}

func (r *Repository) deleteAll(ctx context.Context, names []string) error {
	return inParallel(ctx, names, func(ctx context.Context, _ int, name string) error { return r.storage.Delete(ctx, name) })
}

func randomHex(bytes int) string {
	b := make([]byte, bytes)
	_, _ = rand.Read(b) // it never fails
	return hex.EncodeToString(b)
}
