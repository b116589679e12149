package host

import (
	"maps"
	"sync"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// CopyInfo is what others than its host may use of an open [Copy].
type CopyInfo struct {
	ID        events.DirectoryID
	Name      events.DirectoryName
	Kind      api.CopyKind
	Store     *store.Store
	Applier   *applier.Applier
	Journal   *bus.Log
	Conflicts *Conflicts // may be nil
}

// openCopies lists the copies that a service has open, except staging copies.
type openCopies struct {
	mu       sync.Mutex
	byFolder map[string]CopyInfo
}

// OpenCopies returns the service's open copies, by folder.
func (s Service) OpenCopies() map[string]CopyInfo {
	s.open.mu.Lock()
	defer s.open.mu.Unlock()
	return maps.Clone(s.open.byFolder)
}

// add records a copy in the list of open copies, under its folder. A further call for the same copy updates the record.
func (o *openCopies) add(c *Copy) {
	kind := api.CopyReplica
	switch {
	case c.borrowed:
		kind = api.CopyStandby
	case c.Store.Folder() == store.LocalDir(c.Dir.Folder()):
		kind = api.CopyLocal
	case c.Dir.Service.Name == events.ServiceJournal:
		kind = api.CopyPrimary
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.byFolder[c.Store.Folder()] = CopyInfo{
		ID: c.Dir.ID, Name: c.Dir.Name, Kind: kind, Store: c.Store, Applier: c.Applier, Journal: c.Journal, Conflicts: c.Conflicts,
	}
}

// remove forgets a copy, unless a later opening has taken its place.
func (o *openCopies) remove(c *Copy) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byFolder[c.Store.Folder()].Store == c.Store {
		delete(o.byFolder, c.Store.Folder())
	}
}
