package store

import (
	"slices"
	"sync"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/proto/clienttable"
)

// keyClients is the record of the client table, in JSON. It is missing if the directory never had a client.
const keyClients = "clients"

// Clients holds the client table as of the applied entries. It has its own lock, so reading it does not wait for a
// step.
type Clients struct {
	catalogue *catalogue

	mu    sync.Mutex
	table clienttable.Table
	stale bool // it differs from the metadata
}

// All returns a copy of the table.
func (cs *Clients) All() clienttable.Table {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.table.Clone()
}

// Get returns a copy of a client's record, nil if it has none.
func (cs *Clients) Get(id events.ClientID) *clienttable.Client {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.table.Clients[id].Clone()
}

// Dismissed returns what remains of a client that the owner has removed: see [clienttable.Table.FindDismissed].
func (cs *Clients) Dismissed(id events.ClientID, line uint64) (_ clienttable.Dismissed, found bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.table.FindDismissed(id, line)
}

// Holds returns the holds that match, each with its client: see [clienttable.Table.Holds].
func (cs *Clients) Holds(of func(clienttable.Hold) bool) []clienttable.ClientHold {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.table.Holds(of)
}

// Orphans returns the images that are to be removed when their last hold ends.
func (cs *Clients) Orphans() []events.ImageID {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return slices.Clone(cs.table.Orphans)
}

// Cleared returns the position at which an operator last accepted an image's lost writes, or zero.
func (cs *Clients) Cleared(image events.ImageID) events.Position {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.table.Cleared[image]
}

// Policy returns the client policy, with defaults filled in.
func (cs *Clients) Policy() events.ClientPolicy {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return clienttable.Effective(cs.table.Policy)
}

// fold updates the client table with an entry that was just applied. After an operation it also drops what the table
// says about images that no longer exist. The caller holds core.applying.
func (cs *Clients) fold(e *events.Entry, position events.Position) {
	if !clienttable.Concerns(e) {
		return
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if e.Notice == nil && cs.table.Empty() {
		return
	}
	cs.table.Fold(e, position)
	cs.stale = true
	if e.Version != 0 { // only a replayed entry carries its version
		cs.table.RecordReplay(position, cs.versionedBy(e)...)
	}
	if _, finish := e.Event.(events.OperationFinished); finish {
		cs.table.Prune(func(id events.ImageID) bool { return cs.catalogue.images[id] != nil })
	}
}

// versionedBy returns the images that a replayed entry has changed. Such an entry carries an explicit version,
// e.Version, instead of using its position. For a change of data the result is the entry's image. For any other entry
// it is the images that now have that version.
func (cs *Clients) versionedBy(e *events.Entry) (images []events.ImageID) {
	if image, _, _, changes := events.Range(e.Event); changes {
		return []events.ImageID{image}
	}
	for id, img := range cs.catalogue.images {
		if img.Version() == e.Version {
			images = append(images, id)
		}
	}
	return images
}

// adopt replaces the table.
func (cs *Clients) adopt(t clienttable.Table) error {
	if !t.Valid() {
		return corrupt("the client table contradicts itself")
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.stale = cs.stale || !t.Empty()
	cs.table = t.Clone()
	return nil
}

// gather adds the table to a checkpoint, if it has changed.
func (cs *Clients) gather(c *commit) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.stale {
		table := cs.table.Clone()
		c.clients = func(tx *bbolt.Tx) error { return putJSON(tx, bucketMain, []byte(keyClients), table) }
		cs.stale = false
	}
}

func (cs *Clients) load(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyClients)) == nil {
		return nil
	}
	var t clienttable.Table
	if err := readJSON(tx, keyClients, &t); err != nil {
		return err
	}
	return cs.adopt(t)
}
