package follow

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// firstSync fills an empty copy, or resumes an interrupted first sync. It does nothing for a complete copy.
func (s *Session) firstSync(ctx context.Context) error {
	if !s.Copy.Unsynced() {
		return nil
	}
	s.Status.Enter(Syncing, nil)
	copied, err := s.Fill(ctx, nil)
	if err != nil {
		return err
	}
	s.Status.SetProgress(nil)
	s.Status.FinishFirstSync(ctx, s.Copy) // there may be nothing to replay
	done := copied.progress(time.Now())
	s.Dir.Emit(events.SyncEnded, fmt.Sprintf("%d objects, %d bytes", done.Objects, done.Bytes))
	return nil
}

// Fill copies all of the source's objects into an empty or partly filled copy, and returns the meter of the transfer.
// It then gives up the directory's turn in the site's queue of syncs. The copy is complete only after the journal has
// been replayed too. old is the copy that a resync replaces, whose data is reused where possible; it is nil for a first
// sync.
func (s *Session) Fill(ctx context.Context, old *Donor) (*Meter, error) {
	start, err := s.Source.fetchStart(ctx)
	if err != nil {
		return nil, err
	}
	resumed := s.Copy.Store.Syncing()
	if !resumed {
		err = s.beginSync(ctx, start)
	} else if !CanResumeSync(s.Copy.Store.Tag(), start.Tags) {
		err = fmt.Errorf("site %s has a different history of %s than the site from which copying began: %w",
			s.Source.Site, s.Dir.Name, ErrStartOver)
	}
	if err != nil {
		return nil, err
	}

	// A hold keeps the source from merging its layers. If the hold of the interrupted attempt has expired, the source
	// may have merged layers since then.
	layers := s.Copy.Store.Layers()
	if resumed && !s.Source.renewHold(ctx, s.Bookmark.hold) {
		if err := start.Continues(layers); err != nil {
			return nil, fmt.Errorf("site %s, since the copying was interrupted: %w: %w", s.Source.Site, err, ErrStartOver)
		}
	}
	if old == nil { // this sync also satisfies any resync requested so far
		if err := s.Copy.Store.SetResynced(s.Dir.Resync.Number); err != nil {
			return nil, err
		}
	}

	s.Bookmark.hold = s.Source.Registration.Hold
	old.setTrustedRange(host.HistoryOf(s.Copy.Store))
	if old == nil {
		s.Dir.Emit(events.SyncStarted, "from site "+s.Source.Site)
	}
	copier := &objectCopier{
		store: s.Copy.Store, source: s.Source, donor: old, disks: s.Dir.Service.Space, budget: s.Dir.Service.Memory.Budget(),
	}
	if err := copier.run(ctx, start.WithoutEmpty(layers), s.Status.SetProgress); err != nil {
		return nil, err
	}
	s.Slot.Release()

	// Any layer that the source dropped during the copy was dropped at or before this position.
	status, err := api.DirectoryStatus.Call(ctx, s.Source, api.Nothing{})
	if err != nil {
		return nil, err
	}
	if err := s.Copy.Store.EndSync(status.Applied.Position, status.Position.Position); err != nil {
		return nil, err
	}
	// If this request is lost, the hold expires by itself.
	_ = api.SyncEnd.Do(ctx, s.Source, api.SyncEndRequest{Hold: s.Source.Registration.Hold})
	return copier.meter, nil
}

// beginSync prepares an empty copy to receive the objects of the source's layers.
func (s *Session) beginSync(ctx context.Context, start store.SyncStart) error {
	if s.Reporter != nil { // nil for a standby, which has already registered at this site
		if err := s.Reporter.announceReconnected(ctx); err != nil {
			return err
		}
	}
	if err := s.Copy.Store.BeginSync(start); err != nil {
		return err
	}
	s.Copy.Applier.Rebase()
	s.Bookmark.start = start.Sequence
	return nil
}

// CanResumeSync reports whether an interrupted first sync may resume from a source whose history has the given claims.
// began is the claim of the tag in which the sync started, so the data copied so far comes from that tag's owner. The
// source's history must contain that same claim. And no other site may have claimed a later tag, because such a site
// may not have had all of the copied data.
func CanResumeSync(began *events.TagClaimed, tags []events.TagClaimed) bool {
	found := false
	for _, tag := range tags {
		switch {
		case began == nil || (tag.Tag > began.Tag && tag.Site != began.Site):
			return false
		case tag.Tag == began.Tag:
			found = tag.Mark.Same(began.Mark)
		}
	}
	return found
}

const (
	// copyConcurrency is how many objects a first sync copies at a time.
	copyConcurrency = 8
	// syncCheckpointInterval is how often a first sync saves its progress, which bounds the work lost in a crash.
	syncCheckpointInterval = 2 * time.Second
	// holdRenewInterval is how often the hold on the source's layers is renewed. A hold lasts a minute, and a resync that
	// takes objects from the old copy may send no other request for longer than that.
	holdRenewInterval = 15 * time.Second
)

// objectCopier copies the objects in one attempt at a first sync or resync.
type objectCopier struct {
	store  *store.Store
	source *Source
	donor  *Donor    // nil for a first sync
	disks  bus.Space // accounts for this node's free space
	budget memory.Budget
	meter  *Meter
	serial sync.Mutex // serializes the objects while the rate limit is low
}

// missingObject is an object that has to be copied.
type missingObject struct {
	objectID
	layerRecord store.LayerRecord // the object's layer
	// donorAt is nonzero if the donor has an identical object. That object includes all changes up to this position.
	donorAt events.Position
	size    uint64 // in bytes; 1 if the source does not report it
}

// run copies all objects of layers that this copy lacks, several at a time, with periodic checkpoints. Before the
// copying begins, it calls show with the meter that tracks the progress.
func (c *objectCopier) run(ctx context.Context, layers []store.LayerRecord, show func(*Meter)) error {
	missing, err := c.list(ctx, layers)
	if err != nil {
		return err
	}
	show(c.meter)

	saving, stop := context.WithCancel(ctx)
	saved := make(chan error, 1)
	go func() { saved <- c.checkpointLoop(saving) }()
	var renewing sync.WaitGroup
	renewing.Go(func() { c.renewHold(saving, holdRenewInterval) })
	defer renewing.Wait()

	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(memory.Cap(copyConcurrency, c.budget.Fetches))
	for _, id := range missing {
		if inner.Err() != nil {
			break
		}
		group.Go(func() error { return c.copy(inner, id) })
	}
	err = group.Wait()
	stop()
	if saveErr := <-saved; err == nil {
		err = saveErr
	}
	return err
}

// renewHold periodically renews the hold that keeps the source from merging its layers, until ctx ends. It ignores
// errors, because a source that is down or has dropped the hold fails the next request for an object anyway.
func (c *objectCopier) renewHold(ctx context.Context, interval time.Duration) {
	for range wait.Every(ctx, interval) {
		c.source.renewHold(ctx, c.source.Registration.Hold)
	}
}

// list asks the source for the objects of layers, returns those that this copy lacks, and creates c.meter to track
// their transfer. It marks the objects that the donor (the old copy of a resync) can supply. It skips a layer that the
// source has dropped meanwhile, because replaying the journal will drop that layer here too.
func (c *objectCopier) list(ctx context.Context, layers []store.LayerRecord) ([]missingObject, error) {
	var missing []missingObject
	var syncedObjects, syncedBytes uint64 // what this copy has from an earlier attempt
	var fetchBytes, totalBytes uint64
	for _, layer := range layers {
		if !c.store.NeedsLayer(layer.ID) {
			continue
		}
		err := c.forEachPage(ctx, layer.ID, func(page api.SyncObjectsReply) {
			for i, index := range page.Objects {
				object := missingObject{objectID: objectID{layer.ID, index}, layerRecord: layer, size: 1}
				if i < len(page.Bytes) {
					object.size = page.Bytes[i]
				}
				totalBytes += object.size
				if _, synced := c.store.Synced(layer.ID, index); synced {
					syncedObjects++
					syncedBytes += object.size
					continue
				}
				if c.donor.has(object.objectID, page, i) {
					object.donorAt = page.AtLeast
				}
				missing = append(missing, object)
				if object.donorAt == 0 && i < len(page.Bytes) {
					fetchBytes += page.Bytes[i]
				}
			}
		})
		if err != nil && fault.CodeOf(err) != fault.NotFound {
			return nil, fmt.Errorf("list objects of layer %d: %w", layer.ID, err)
		}
	}
	c.meter = newMeter(syncedObjects, uint64(len(missing)), fetchBytes, time.Now())
	c.meter.done = syncedBytes
	c.meter.size = totalBytes
	return missing, nil
}

// forEachPage calls take with each page of the source's list of the layer's objects.
func (c *objectCopier) forEachPage(ctx context.Context, layer store.LayerID, take func(api.SyncObjectsReply)) error {
	for from := uint64(0); ; {
		page, err := api.SyncObjects.Call(ctx, c.source, api.SyncObjectsRequest{
			Hold: c.source.Registration.Hold, Layer: uint32(layer), From: from,
			Imprints: c.donor.VersionsReliable(), Most: c.source.objectsPerPage(),
		})
		if err != nil {
			return err
		}
		take(page)
		if page.Next <= from {
			return nil
		}
		from = page.Next
	}
}

// copy fetches one object and installs it. It skips an object that is no longer needed.
func (c *objectCopier) copy(ctx context.Context, missing missingObject) error {
	if !c.store.NeedsLayer(missing.layer) { // its image was quarantined meanwhile
		return nil
	}
	object, err := c.fetch(ctx, missing)
	if fault.CodeOf(err) == fault.NotFound {
		return nil // the source has dropped the object meanwhile, and replaying the journal will drop it here too
	}
	if err != nil {
		return fmt.Errorf("copy object %d of layer %d: %w", missing.index, missing.layer, err)
	}
	// The check passes 0 instead of the object's size, so the last object may overshoot the limit. The reason is that
	// after a refusal here, the sync waits until SpaceGuard.Check finds space. If this check were the stricter of the
	// two, that wait would end at once, and the same objects would be fetched and refused forever.
	if err := c.disks.FitsBackground(0); err != nil {
		return err
	}
	c.disks.Wrote(len(object.Data))
	if err := c.store.InstallObject(missing.layer, missing.index, object); err != nil {
		return err
	}
	c.meter.add(1, 0, time.Now())
	c.meter.AddDone(missing.size)
	return nil
}

// fetch returns the source's content of an object. In a resync, it takes as much as possible from the donor, the old
// copy: the whole object if that is known to be identical, and otherwise the blocks that match. A block that is bad in
// the donor comes from the source. A block that is bad at the source comes from the donor, if it is provably the same
// block.
func (c *objectCopier) fetch(ctx context.Context, missing missingObject) (store.ObjectCopy, error) {
	if missing.donorAt != 0 { // the donor has an identical object
		if object, err := c.donor.read(missing); err == nil && object.Bad == nil {
			return object, nil
		}
	}
	have, err := c.donor.closestMatch(missing)
	if err != nil {
		have = store.ObjectCopy{} // fetch the whole object from the source
	}
	// Under a low rate limit, objects are fetched one at a time, so that a cut link wastes little work.
	if c.source.rate.slow() {
		c.serial.Lock()
		defer c.serial.Unlock()
	}

	onPart := func(bytes int) { c.meter.add(0, uint64(bytes), time.Now()) }
	object, err := c.source.fetchObject(ctx, missing.objectID, have, onPart)
	if err != nil {
		return object, err
	}
	if err := object.RestoreOmitted(have); err != nil {
		return object, err
	}
	sameVersion := have.Version == object.Version && c.donor.trusts(have.Version)
	err = object.RepairFrom(have, missing.index*missing.layerRecord.ObjectSize, sameVersion)
	return object, err
}

// checkpointLoop checkpoints the copied objects periodically until ctx ends.
func (c *objectCopier) checkpointLoop(ctx context.Context) error {
	for range wait.Every(ctx, syncCheckpointInterval) {
		if _, err := c.store.Checkpoint(ctx); err != nil && ctx.Err() == nil {
			return fmt.Errorf("checkpoint the first sync: %w", err)
		}
	}
	return nil
}
