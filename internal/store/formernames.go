package store

import (
	"slices"

	"go.etcd.io/bbolt"

	"tidemark/events"
)

// keyFormerNames holds the [FormerNames]. They are not in the snapshots' records, which release 0.6.0 must still read.
const keyFormerNames = "former-names"

// FormerNames has, for snapshots of the whole directory, the names that their images had then. It lists only the images
// whose names have changed since. Copies may differ in it, because releases up to 0.6.0 record none.
type FormerNames map[events.SnapshotID][]string

// ImageNames returns the names that the image had when a snapshot of the whole directory was taken, the oldest first.
func (s *Snapshot) ImageNames() []string {
	s.catalogue.core.mu.RLock()
	defer s.catalogue.core.mu.RUnlock()
	if s.imageNames != nil {
		return slices.Clone(s.imageNames)
	}
	return slices.Clone(s.image.names)
}

// keepNames records the names that an image is giving up, in those of its snapshots that were taken under them. The
// caller holds core.applying and core.mu.
func (cat *catalogue) keepNames(snapshots []*Snapshot, names []string) {
	for _, s := range snapshots {
		if s.group && s.imageNames == nil {
			s.imageNames = names
			cat.formerNamesStale = true
		}
	}
}

// formerNames collects what keepNames has recorded. The caller holds core.applying or core.mu.
func (cat *catalogue) formerNames() FormerNames {
	var all FormerNames
	for _, img := range cat.images {
		for _, s := range img.snapshots {
			if s.imageNames == nil {
				continue
			}
			if all == nil {
				all = FormerNames{}
			}
			all[s.id] = s.imageNames
		}
	}
	return all
}

// adoptFormerNames is the inverse of formerNames. It ignores snapshots that are gone, and names that no image can have.
func (cat *catalogue) adoptFormerNames(all FormerNames) {
	cat.core.mu.Lock()
	defer cat.core.mu.Unlock()
	invalid := func(name string) bool { return events.CheckName(name) != nil }
	for id, names := range all {
		valid := len(names) > 0 && len(names) <= NamesMax && !slices.ContainsFunc(names, invalid)
		if s := cat.snapshots[id]; s != nil && valid {
			cat.keepNames([]*Snapshot{s}, names)
		}
	}
}

func (cat *catalogue) gatherFormerNames(c *commit) {
	if cat.formerNamesStale {
		all := cat.formerNames()
		cat.formerNamesStale = false
		c.formerNames = func(tx *bbolt.Tx) error { return putJSON(tx, bucketMain, []byte(keyFormerNames), all) }
	}
}

func (cat *catalogue) loadFormerNames(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyFormerNames)) == nil {
		return nil
	}
	var all FormerNames
	err := readJSON(tx, keyFormerNames, &all)
	cat.adoptFormerNames(all)
	cat.formerNamesStale = false
	return err
}
