package store

// Named returns the images that have a name for which match is true, by that name. Unlike [Store.Images] it does not
// wait for the applier.
func (st *Store) Named(match func(name string) bool) map[string]*Image {
	st.core.mu.RLock()
	defer st.core.mu.RUnlock()
	found := map[string]*Image{}
	for name, img := range st.catalogue.names {
		if match(name) {
			found[name] = img
		}
	}
	return found
}

// HasSnapshots reports whether the image has any snapshot. It does not wait for the applier.
func (img *Image) HasSnapshots() bool { return len(img.currentAttributes().snapshots) > 0 }
