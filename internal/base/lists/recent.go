package lists

import (
	"slices"
	"sync"
)

const recentMax = 8

// Recent keeps the values of the few keys that were last used. The zero value is empty, and safe for concurrent use.
type Recent[K comparable, V any] struct {
	mu    sync.Mutex
	items []item[K, V] // oldest first
}

type item[K, V any] struct {
	key   K
	value V
}

// Get returns the cached value of a key. If the key is not in the cache, Get calls find, and caches the value unless
// find fails. The cache keeps the recentMax keys that were used last.
func (r *Recent[K, V]) Get(key K, find func() (V, error)) (_ V, err error) {
	hasKey := func(i item[K, V]) bool { return i.key == key }
	r.mu.Lock()
	it, kept := Find(r.items, hasKey)
	r.mu.Unlock()
	if !kept {
		if it.value, err = find(); err != nil {
			return it.value, err
		}
	}

	// The key becomes the newest item, and the oldest ones make room.
	r.mu.Lock()
	defer r.mu.Unlock()
	r.items = append(slices.DeleteFunc(r.items, hasKey), item[K, V]{key, it.value})
	r.items = r.items[max(0, len(r.items)-recentMax):]
	return it.value, nil
}
