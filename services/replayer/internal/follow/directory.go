package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/async"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/syncqueue"
)

// Directory is the directory of a follower or a standby, with the operator's settings for it.
type Directory struct {
	*host.Directory
	Resync   ResyncRequest // the newest resync request when the directory was acquired
	Config   *config.Directories
	Timeouts *config.Timeouts
	Scrubs   *scrub.Directory
	// Retention describes what a replica retains of its past. It is nil for a standby.
	Retention func(events.DirectoryID) *api.Retention
}

// ResyncRequest is an operator's request to discard the history that only this site has. Requests are numbered, and a
// copy records the number of the last one that it has carried out ([store.Store.Resynced]).
type ResyncRequest struct {
	Number uint64
	Keep   bool // retain the discarded data as conflict images
	// HostedElsewhere is set if another node has hosted the directory too. A copy that does not match the journal is then
	// merely outdated.
	HostedElsewhere bool
	History         string // the history ID of the intended directory; empty if unknown
}

// Parts are the objects that exist for as long as this node hosts a directory. All its sessions share them.
type Parts struct {
	Dir      *Directory
	Status   *Status
	Reporter *Reporter // nil for a standby, which reports to its own site only
	Slot     *Slot
}

// NewParts returns the parts of a directory that follows another site. Its first syncs and resyncs wait in queue.
func NewParts(dir *Directory, queue *syncqueue.Queue, background async.Background) Parts {
	status := NewStatus(dir, queue)
	return Parts{
		Dir: dir, Status: status, Reporter: &Reporter{dir: dir, status: status},
		Slot: &Slot{dir: dir, status: status, queue: queue, background: background},
	}
}

// ResyncDue reports whether r has yet to carry out the newest resync request. If r is empty or in its first sync, it
// has nothing to discard, and the follower only records the request.
func (d *Directory) ResyncDue(r *store.Store) bool { return d.Resync.Number > r.Resynced() }

// Settings returns the directory's current settings.
func (d *Directory) Settings() config.Settings { return d.Config.Settings(d.ID) }

// Until returns a context that ends as soon as cond is true of the directory's settings.
func (d *Directory) Until(ctx context.Context, cond func(config.Settings) bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	changed := d.Config.Changed()
	if cond(d.Settings()) {
		cancel()
		return ctx, cancel
	}
	go func() {
		for ctx.Err() == nil {
			if !wait.Receive(ctx, changed) {
				return
			}
			changed = d.Config.Changed()
			if cond(d.Settings()) {
				cancel()
			}
		}
	}()
	return ctx, cancel
}

// Delay returns how long after its write at the source a message is applied here, and a channel that is closed when
// that may have changed.
func (d *Directory) Delay() (time.Duration, <-chan struct{}) {
	changed := d.Config.Changed()
	return d.Settings().ApplyDelay(), changed
}

// OwnerDelay is Delay for a standby, which uses the delay of the directory's owner.
func (d *Directory) OwnerDelay() (time.Duration, <-chan struct{}) {
	changed := d.Config.Changed()
	return d.Config.OwnerSettings(d.ID).ApplyDelay(), changed
}

// lagAllowed returns how much lag the settings permit.
func (d *Directory) lagAllowed() time.Duration {
	s := d.Settings()
	return s.Delay + cmp.Or(s.TargetRPO, overview.DefaultRPO)
}

// Peers returns the sites that the directory's pool receives from.
func (d *Directory) Peers() []events.PeerAdded {
	return d.Service.Followers.Peers.Receivable(d.Name.Pool)
}

// followsOwnSite reports whether the directory mirrors another pool of this site. Claims and relayed heads that carry
// this site's UUID then do not come from this directory.
func (d *Directory) followsOwnSite() bool {
	return d.Service.Followers.Peers.CopyOf(d.Name.Pool) != ""
}

// Here returns this site, for use in hints.
func (d *Directory) Here() hints.Place {
	node := d.Service.Node
	return hints.Place{Site: node.Site.Name, URL: node.URL}
}

// DropLocal deletes the data of the local images that this site wrote while it was primary. It does so only once
// another site has taken over, which shows in the newest claim of the copy r.
func (d *Directory) DropLocal(ctx context.Context, r *store.Store) error {
	if tag := r.Tag(); tag == nil || tag.Site == d.Service.Node.Site.UUID {
		return nil
	}
	local := d.Local()
	if exists, err := local.Exists(); !exists {
		return err
	}
	return local.Discard(ctx, host.AnotherPrimary)
}

// OpenStaging opens the staging copy, and creates an empty one if there is none.
func (d *Directory) OpenStaging() (*store.Store, error) {
	fsys := d.Service.FS
	dir := store.StagingDir(d.Folder())
	staging, err := store.Open(fsys, dir)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return store.Create(fsys, dir, store.Identity{Directory: d.ID, Name: d.Name})
	case fault.CodeOf(err) == fault.Corrupt:
		return nil, fmt.Errorf("%w: %w", err, ErrStartOver)
	}
	return staging, err
}
