package repo

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
)

const (
	shards     = 256
	hashDigits = 2 * sha256.Size
)

var (
	chunkPattern = regexp.MustCompile(`^chunks/[0-9a-f]{2}/[0-9a-f]{64}-[0-9a-f]{16}-[0-9]+$`)
	idPattern    = regexp.MustCompile(`^[0-9]{8}T[0-9]{6}Z-[0-9a-f]{16}$`)
	ownedPattern = regexp.MustCompile(`^(?:[0-9a-f]{64}-)?([0-9a-f]{16})-[0-9]+(?:\.[0-9]+)?$`)
)

// IsID reports whether a text has the form of a backup's ID.
func IsID(text string) bool { return idPattern.MatchString(text) }

// runOf returns the end of a backup's ID, which is called the backup's run. The names of the objects that the backup
// stores contain it.
func runOf(id string) string { return id[len(timeLayout)+1:] }

// ownerOf returns which backup has stored an object, as the end of that backup's ID (see [runOf]). The object is a
// chunk, a part of a list of chunks, or the temporary file of either. For any other name, the result is "".
func ownerOf(name string) string {
	if found := ownedPattern.FindStringSubmatch(path.Base(name)); found != nil {
		return found[1]
	}
	return ""
}

// chunkName is the name of a chunk's object.
type chunkName string

// hash cuts the hash of the content out of the name, after the folder and the shard's "AB/".
func (c chunkName) hash() string { return string(c[len(chunksFolder)+3:][:hashDigits]) }

// hashKey and nameKey stand for a chunk's content and for its object in large sets.
func (c chunkName) hashKey() uint64 {
	key, _ := strconv.ParseUint(c.hash()[:16], 16, 64) // hexadecimal digits
	return key
}

func (c chunkName) nameKey() uint64 { return xxhash.Sum64String(string(c)) }

func (c chunkName) shard() int { return int(c.hashKey() >> 56) }

func shardPrefix(shard int) string { return fmt.Sprintf("%s%02x/", chunksFolder, shard) }

func hashPrefix(hash string) string { return chunksFolder + hash[:2] + "/" + hash }

// keys is a set of the keys of chunks.
type keys map[uint64]struct{}

func (k keys) has(key uint64) bool {
	_, ok := k[key]
	return ok
}

// pass is a share of the shards.
type pass struct{ number, of int }

func (p pass) covers(shard int) bool { return shard%p.of == p.number }

// passes splits work on the given number of chunks into passes, so that the chunks of one pass fit in memory. Each pass
// covers some of the shards, the 256 folders into which chunks are sorted by their hash.
func (r *Repository) passes(chunks int) []pass {
	all := make([]pass, min(chunks/r.limits.passChunks+1, shards))
	for i := range all {
		all[i] = pass{number: i, of: len(all)}
	}
	return all
}

// passesOverAll splits work on all chunks of the repository into passes that each fit in memory. It estimates the
// number of chunks by listing one shard (the chunks whose hash begins with one byte value), because hashes are spread
// evenly.
func (r *Repository) passesOverAll(ctx context.Context) ([]pass, error) {
	count := 0
	err := r.listChunks(ctx, shardPrefix(0), func(chunkName, bool) { count++ })
	return r.passes(count * shards), err
}

// listChunks calls each with the chunks whose names begin with prefix. It skips files of other programs.
func (r *Repository) listChunks(ctx context.Context, prefix string, each func(c chunkName, archived bool)) error {
	ifChunk := func(name string, archived bool) {
		if chunkPattern.MatchString(name) {
			each(chunkName(name), archived)
		}
	}
	if b, ok := r.storage.(Bucket); ok {
		return b.ListArchived(ctx, prefix, func(name string, _ uint64, archived bool) { ifChunk(name, archived) })
	}
	return r.storage.List(ctx, prefix, func(name string) { ifChunk(name, false) })
}

// listShards lists the shards (groups of chunks, by hash) for which match returns true, and passes every chunk in them
// to the callback each. The shards are listed in parallel, but the callback runs for one chunk at a time.
func (r *Repository) listShards(ctx context.Context, match func(shard int) bool, each func(c chunkName, archived bool)) error {
	var prefixes []string
	for shard := range shards {
		if match(shard) {
			prefixes = append(prefixes, shardPrefix(shard))
		}
	}
	var mu sync.Mutex
	return inParallel(ctx, prefixes, func(ctx context.Context, _ int, prefix string) error {
		return r.listChunks(ctx, prefix, func(c chunkName, archived bool) {
			mu.Lock()
			defer mu.Unlock()
			each(c, archived)
		})
	})
}

// withHash returns the objects that have the content of a hash.
func (r *Repository) withHash(ctx context.Context, hash string) (found []chunkName, err error) {
	err = r.listChunks(ctx, hashPrefix(hash), func(c chunkName, _ bool) { found = append(found, c) })
	slices.Sort(found)
	return found, err
}

// hash is keyed, so that the names of objects do not tell whether a repository has some known content.
func (r *Repository) hash(content []byte) string {
	mac := hmac.New(sha256.New, r.key.hashing)
	mac.Write(content)
	return hex.EncodeToString(mac.Sum(nil))
}

// withChunk calls f with an empty buffer that has room for one chunk. To bound memory, it first waits until few enough
// such calls are running.
func (r *Repository) withChunk(ctx context.Context, f func(buffer []byte) error) error {
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	return r.withBuffer(func(buffer []byte) ([]byte, error) {
		buffer = slices.Grow(buffer, r.key.ChunkBytes)
		return buffer, f(buffer)
	})
}

// getChecked reads one object of a chunk, and compares it with its hash.
func (r *Repository) getChecked(ctx context.Context, c chunkName, buffer []byte) ([]byte, error) {
	content, err := r.get(ctx, string(c), buffer)
	if err == nil && r.hash(content) != c.hash() {
		err = damaged(string(c), "it has the content of another chunk")
	}
	return content, err
}

// getChunk returns the verified content of a chunk. If the chunk's object is missing, damaged or archived, getChunk
// tries the other objects with the same content hash. It calls onDamage for each object that later backups should not
// reuse.
func (r *Repository) getChunk(ctx context.Context, c chunkName, buffer []byte, onDamage func(chunkName)) ([]byte, error) {
	get := func(c chunkName) ([]byte, error) {
		content, err := r.getChecked(ctx, c, buffer)
		// An archived object is reported too, because a backup cannot always tell from a listing that it is archived.
		if errors.Is(err, errDamaged) || errors.Is(err, ErrArchived) {
			onDamage(c)
		}
		return content, err
	}
	content, lost := get(c)
	if !IsLost(lost) {
		return content, lost
	}

	others, err := r.withHash(ctx, c.hash())
	if err != nil {
		return nil, err
	}
	for _, other := range others {
		if other == c {
			// The storage lists c, although c could not be read. Report it, or later backups would trust the listing and
			// reuse c.
			onDamage(c)
			continue
		}
		if content, err := get(other); !IsLost(err) {
			return content, err
		}
	}
	return nil, lost
}

// A record is an object with one name of a chunk on each line: an announcement, or a record of damage.

// putRecord stores a list of chunk names under a random name in a folder, and returns that name.
func (r *Repository) putRecord(ctx context.Context, folder string, chunks []chunkName) (name string, err error) {
	var text []byte
	for _, c := range chunks {
		text = append(append(text, c...), '\n')
	}
	name = folder + randomHex(16)
	_, err = r.put(ctx, name, text)
	return name, err
}

// eachRecord passes every record in a folder to the callback each. A record is an object that lists chunk names. For an
// unreadable record, the callback gets no chunks, and its parameter damage has the reason. Records that are deleted
// during the call are skipped.
func (r *Repository) eachRecord(
	ctx context.Context, folder string, each func(name string, chunks []chunkName, damage error) error,
) error {
	all, err := names(ctx, r.storage, folder)
	if err != nil {
		return err
	}
	for _, name := range all {
		if random, err := hex.DecodeString(path.Base(name)); err != nil || len(random) != 16 {
			continue // another program's
		}
		text, err := r.get(ctx, name, nil)
		if err = r.unlessReplaced(ctx, err); errors.Is(err, errMissing) {
			continue
		} else if err != nil && !IsLost(err) {
			return err
		}
		var chunks []chunkName
		for line := range strings.FieldsSeq(string(text)) {
			if !chunkPattern.MatchString(line) {
				chunks = nil
				err = damaged(name, "it is no list of chunks")
				break
			}
			chunks = append(chunks, chunkName(line))
		}
		if err := each(name, chunks, err); err != nil {
			return err
		}
	}
	return nil
}
