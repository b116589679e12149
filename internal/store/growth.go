package store

import "tidemark/events"

// Growth returns how many bytes zeroing and pattern entries may add to the images' files: a few bytes of log can fill a
// disk. It is exact except that it ignores staged changes.
func (r *Store) Growth(entries ...events.Entry) int {
	grows := uint64(0)
	for _, e := range entries {
		switch e.Event.(type) {
		case events.Zeroed, events.PatternWritten:
			id, offset, length, _ := events.Range(e.Event)
			length = min(length, events.ObjectsPerEntryMax*ObjectSizeMax) // more is refused when it is applied
			if img, ok := r.Image(id); ok {
				length = img.vacant(offset, min(length, events.ObjectsPerEntryMax*img.objectSize))
			}
			grows += length
		}
	}
	return int(grows)
}

// unallocatedBytes returns an upper bound for the bytes of a range that have no space in the image's file yet.
func (img *Image) vacant(offset, length uint64) uint64 {
	if img.Aside() != nil {
		return 0 // nothing is written to it
	}
	vacant := uint64(0)
	for length > 0 {
		n := min(length, img.objectSize-offset%img.objectSize)
		vacant += min(n, img.objectSize-img.filled(offset/img.objectSize))
		offset, length = offset+n, length-n
	}
	return vacant
}

// allocatedBytes returns how many bytes of an object have space in the image's file.
func (img *Image) filled(index uint64) uint64 {
	s := img.stripe(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	if o := img.active.objects.get(index); o != nil && o.blocks != nil {
		return uint64(o.blocks.count) * BlockSize
	}
	return 0
}
