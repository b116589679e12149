package repo

import (
	"context"
	"errors"
	"slices"
	"strings"
)

// The layout of an age file for one X25519 key: a header and a nonce, and then pieces that each have a tag.
const (
	ageHeadBytes  = 184
	agePieceBytes = 64 << 10
	ageTagBytes   = 16
)

// sealedBytes returns the size that the given number of compressed bytes have after encryption.
func sealedBytes(packed int) uint64 {
	pieces := (packed + agePieceBytes - 1) / agePieceBytes
	return uint64(ageHeadBytes + packed + pieces*ageTagBytes)
}

// listedChunk is what a listing tells about a chunk's object.
type listedChunk struct {
	name            chunkName
	archived, sized bool
	bytes           uint64 // if it is sized
}

// tooSmall reports whether the object cannot have any content.
func (l listedChunk) tooSmall() bool { return l.sized && l.bytes < sealedBytes(1) }

// listSized lists the chunks whose names begin with prefix and that wanted accepts, with their sizes if the storage
// tells them. In a folder, each size costs a system call, so the filter is applied first.
func (r *Repository) listSized(ctx context.Context, prefix string, wanted func(chunkName) bool) (found []listedChunk, err error) {
	match := func(name string) bool { return chunkPattern.MatchString(name) && wanted(chunkName(name)) }
	add := func(l listedChunk) {
		if match(string(l.name)) {
			found = append(found, l)
		}
	}
	switch s := r.storage.(type) {
	case Bucket:
		err = s.ListArchived(ctx, prefix, func(name string, bytes uint64, archived bool) {
			add(listedChunk{name: chunkName(name), archived: archived, sized: true, bytes: bytes})
		})
	case Sizer:
		err = s.ListSizes(ctx, prefix, match, func(name string, bytes uint64) {
			found = append(found, listedChunk{name: chunkName(name), sized: true, bytes: bytes})
		})
	default:
		err = s.List(ctx, prefix, func(name string) { add(listedChunk{name: chunkName(name)}) })
	}
	return found, err
}

// findReusable returns the name of a stored chunk that has the given content, or "" if the content must be uploaded. It
// skips the chunks that are damaged or about to be pruned. It also skips archived chunks: they may be readable for a
// few days, which is enough for a restore, but not for a new backup.
func (c *creation) findReusable(ctx context.Context, hash string, content []byte) (chunkName, error) {
	found, err := c.listSized(ctx, hashPrefix(hash), func(name chunkName) bool { return !c.avoid.has(name.nameKey()) })
	if err != nil {
		return "", err
	}
	found = slices.DeleteFunc(found, func(l listedChunk) bool { return l.archived })
	slices.SortFunc(found, func(a, b listedChunk) int { return strings.Compare(string(a.name), string(b.name)) })
	for _, l := range found {
		err := c.checkReusable(ctx, l, content)
		if !IsLost(err) {
			return l.name, err
		}
		if !errors.Is(err, errMissing) {
			c.found.onDamage(l.name)
		}
	}
	return "", nil
}

// checkReusable returns an error if the stored chunk l must not be reused for content. It normally trusts the listing.
// It downloads and checks the chunk in two cases: if a full backup would take the chunk from another backup, and if the
// chunk's size differs from that of a new upload. The size alone proves no damage, because releases may compress
// differently.
func (c *creation) checkReusable(ctx context.Context, l listedChunk, content []byte) error {
	return c.withBuffer(func(buffer []byte) ([]byte, error) {
		inDoubt := c.head.Full && ownerOf(string(l.name)) != runOf(c.head.ID)
		if !inDoubt && l.sized {
			buffer = c.encoder.EncodeAll(content, buffer)
			inDoubt = l.bytes != sealedBytes(len(buffer))
		}
		if !inDoubt {
			return buffer, nil
		}
		return c.getChecked(ctx, l.name, buffer[:0])
	})
}
