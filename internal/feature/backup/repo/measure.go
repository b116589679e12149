package repo

import (
	"context"
	"sync/atomic"
)

// Sizer is [Storage] that tells the sizes of objects.
type Sizer interface {
	// ListSizes is List for the names that match, with the bytes that each object takes.
	ListSizes(ctx context.Context, prefix string, match func(name string) bool, each func(name string, bytes uint64)) error
}

// Measure sets StoredBytes for those of the listed backups that are not complete. The stored description of such a
// backup predates some of its uploads, so Measure adds up the sizes of the backup's chunks instead. That takes a
// listing of all chunks. It does nothing if the storage cannot tell sizes.
func (r *Repository) Measure(ctx context.Context, all []Listed) error {
	// sums is keyed by the end of a backup's ID (runOf), which the names of the backup's chunks contain.
	sums := map[string]*atomic.Uint64{}
	for _, l := range all {
		if l.State != Complete {
			sums[runOf(l.ID)] = new(atomic.Uint64)
		}
	}
	sizer, ok := r.storage.(Sizer)
	if !ok || len(sums) == 0 {
		return nil
	}

	isWanted := func(name string) bool { return sums[ownerOf(name)] != nil }
	add := func(name string, bytes uint64) { sums[ownerOf(name)].Add(bytes) }
	err := inParallel(ctx, make([]struct{}, shards), func(ctx context.Context, shard int, _ struct{}) error {
		return sizer.ListSizes(ctx, shardPrefix(shard), isWanted, add)
	})
	for i, l := range all {
		if l.State != Complete {
			all[i].StoredBytes = sums[runOf(l.ID)].Load()
		}
	}
	return err
}
