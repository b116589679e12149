package store

import (
	"cmp"
	"slices"
)

// Unreadable is a range of an image whose last read failed.
type Unreadable struct {
	Image  string // by name; empty: snapshots or clones of one that was removed
	Offset uint64 // bytes
	Length uint64 // bytes
	Cause  string
}

// ReadErrors returns how many reads of this copy's files have failed since it was opened.
func (r *Reader) ReadErrors() uint64 {
	r.bad.mu.Lock()
	defer r.bad.mu.Unlock()
	return r.bad.count
}

// Unreadable returns the ranges whose last read failed, by image. If there are many, it returns only the first ones.
func (r *Reader) Unreadable() []Unreadable {
	r.bad.mu.Lock()
	places := make(map[badPlace]badRange, len(r.bad.places))
	for place, bad := range r.bad.places {
		places[place] = bad
	}
	r.bad.mu.Unlock()
	r.core.mu.RLock()
	defer r.core.mu.RUnlock()
	var all []Unreadable
	for place, bad := range places {
		u := Unreadable{Offset: bad.from, Length: bad.to - bad.from, Cause: bad.cause.Error()}
		if img := r.catalogue.images[place.layer.owner]; img != nil {
			u.Image = img.names[0]
		}
		all = append(all, u)
	}
	slices.SortFunc(all, func(a, b Unreadable) int {
		return cmp.Or(cmp.Compare(a.Image, b.Image), cmp.Compare(a.Offset, b.Offset))
	})
	return all
}

// RetryUnreadable rereads the unreadable ranges, and forgets those that are readable again or no longer in use. It
// holds no lock while it reads, because a failing disk may be slow to return an error.
func (r *Reader) ReadAgain() {
	r.bad.mu.Lock()
	places := make([]badPlace, 0, len(r.bad.places))
	for place := range r.bad.places {
		places = append(places, place)
	}
	r.bad.mu.Unlock()
	for _, place := range places {
		if r.readable(place) {
			r.bad.mu.Lock()
			delete(r.bad.places, place)
			r.bad.mu.Unlock()
		}
	}
}

// readable reports whether all allocated blocks of an object can be read.
func (r *Reader) readable(p badPlace) bool {
	base, blocks := p.index*p.layer.objectSize, p.layer.objectSize/BlockSize
	var needed *bitmap
	there, _ := r.withObject(p.layer.id, p.index, func(l *layer, o *object) error { // the callback never fails
		if l == p.layer && o != nil && o.blocks != nil {
			needed = &bitmap{words: slices.Clone(o.blocks.words), count: o.blocks.count}
		}
		return nil
	})
	if !there || needed == nil {
		return true
	}
	room := make([]byte, digestRoom)
	return needed.runs(blocks, func(from, to uint64) error {
		for at, end := base+from*BlockSize, base+to*BlockSize; at < end; at += uint64(len(room)) {
			if _, err := p.layer.file.ReadAt(room[:min(uint64(len(room)), end-at)], int64(at)); err != nil {
				return err
			}
		}
		return nil
	}) == nil
}

// OnReadError sets a function to be called after each failed read of the store's files. It must not block.
func (r *Reader) WhenUnreadable(f func()) {
	r.bad.mu.Lock()
	defer r.bad.mu.Unlock()
	r.bad.noted = f
}
