package replayer

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

const (
	// copiesAtOnce is how many objects a first sync copies at a time.
	copiesAtOnce = 8
	// syncCheckpoint is how often a first sync saves what it has copied: a kill costs
	// at most that much.
	syncCheckpoint = 2 * time.Second
	// holdRenewed is how often a source is asked to go on holding its layers together, which
	// it does for a minute: nothing else may be asked of it for long while a resync takes
	// objects from the copy here.
	holdRenewed = 15 * time.Second
)

// copying is one run of a first sync, or of a resync.
type copying struct {
	replica *store.Store
	source  *source
	donor   *donor   // nil for a first sync
	disks   *bus.Bus // knows the room at this node
	meter   *meter
	alone   sync.Mutex // held by the one object that is copied at a slow rate
}

// wanted is an object that is to be copied.
type wanted struct {
	objectID
	like store.LayerRecord // of its layer
	// here is not zero if the donor has the very same: all entries up to here are in it
	// that changed it.
	here events.Position
	size uint64 // in bytes; 1 where the source does not tell
}

// all copies every object of layers that this copy does not have, several at a time, and
// saves what it has now and then. show is given its meter.
func (s *copying) all(ctx context.Context, layers []store.LayerRecord, show func(*meter)) error {
	missing, err := s.list(ctx, layers)
	if err != nil {
		return err
	}
	show(s.meter)
	saving, stop := context.WithCancel(ctx)
	saved := make(chan error, 1)
	go func() { saved <- s.save(saving) }()
	var renewing sync.WaitGroup
	renewing.Go(func() { s.renewHold(saving, holdRenewed) })
	defer renewing.Wait()
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(copiesAtOnce)
	for _, id := range missing {
		if inner.Err() != nil {
			break
		}
		group.Go(func() error { return s.copy(inner, id) })
	}
	err = group.Wait()
	stop()
	if saveErr := <-saved; err == nil {
		err = saveErr
	}
	return err
}

// renewHold keeps the source holding its layers together until ctx ends. One that does not
// answer, or has let go, will say so when it is asked for an object.
func (s *copying) renewHold(ctx context.Context, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			s.source.holds(ctx, s.source.begin.Hold)
		case <-ctx.Done():
			return
		}
	}
}

// list returns the objects of layers that this copy lacks. One that was dropped meanwhile
// has none: replay drops it here too.
func (s *copying) list(ctx context.Context, layers []store.LayerRecord) ([]wanted, error) {
	var missing []wanted
	var have, bytes, done, size uint64
	for _, layer := range layers {
		if !s.replica.Wants(layer.ID) {
			continue
		}
		err := s.pages(ctx, layer.ID, func(page api.SyncObjectsReply) {
			for i, index := range page.Objects {
				object := wanted{objectID: objectID{layer.ID, index}, like: layer, size: 1}
				if i < len(page.Bytes) {
					object.size = page.Bytes[i]
				}
				size += object.size
				if _, synced := s.replica.Synced(layer.ID, index); synced {
					have++
					done += object.size
					continue
				}
				if s.donor.has(object.objectID, page, i) {
					object.here = page.AtLeast
				}
				missing = append(missing, object)
				if object.here == 0 && i < len(page.Bytes) {
					bytes += page.Bytes[i]
				}
			}
		})
		if err != nil && fault.CodeOf(err) != fault.NotFound {
			return nil, fmt.Errorf("list objects of layer %d: %w", layer.ID, err)
		}
	}
	s.meter = newMeter(have, uint64(len(missing)), bytes, time.Now())
	s.meter.done, s.meter.size = done, size
	return missing, nil
}

// pages gives take every page of the list of objects that a layer of the source has.
func (s *copying) pages(ctx context.Context, layer store.LayerID, take func(api.SyncObjectsReply)) error {
	for from := uint64(0); ; {
		page, err := askSource[api.SyncObjectsReply](ctx, s.source, api.SyncObjects, api.SyncObjectsRequest{
			Hold: s.source.begin.Hold, Layer: uint32(layer), From: from, Imprints: s.donor.exact(), Most: s.source.objectsListed(),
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

func (s *copying) copy(ctx context.Context, id wanted) error {
	if !s.replica.Wants(id.layer) { // it was set aside meanwhile
		return nil
	}
	object, err := s.fetch(ctx, id)
	if fault.CodeOf(err) == fault.NotFound {
		return nil // dropped meanwhile; so will it be here
	}
	if err != nil {
		return fmt.Errorf("copy object %d of layer %d: %w", id.index, id.layer, err)
	}
	// The same test as that of the wait for room (fillRoom.check), so the last object may go beyond the limit. With a
	// stricter one the wait would end at once, and the same objects would be fetched and refused again and again.
	if err := s.disks.FitsBackground(0); err != nil {
		return err
	}
	s.disks.Wrote(len(object.Data))
	if err := s.replica.InstallObject(id.layer, id.index, object); err != nil {
		return err
	}
	s.meter.add(1, 0, time.Now())
	s.meter.finished(id.size)
	return nil
}

// fetch returns an object as the source has it, from the donor as far as that has the same.
func (s *copying) fetch(ctx context.Context, id wanted) (store.ObjectCopy, error) {
	if id.here != 0 {
		if object, err := s.donor.take(id); err == nil {
			return object, nil
		}
	}
	have, err := s.donor.shown(id)
	if err != nil {
		have = store.ObjectCopy{} // what the old copy cannot give comes from the source
	}
	if s.source.rate.slow() {
		s.alone.Lock()
		defer s.alone.Unlock()
	}
	object, err := s.source.object(ctx, id.objectID, have, func(bytes int) { s.meter.add(0, uint64(bytes), time.Now()) })
	if err == nil {
		err = object.PutBack(have)
	}
	return object, err
}

// save checkpoints what was copied until ctx ends.
func (s *copying) save(ctx context.Context) error {
	tick := time.NewTicker(syncCheckpoint)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if _, err := s.replica.Checkpoint(ctx); err != nil && ctx.Err() == nil {
				return fmt.Errorf("save the first sync: %w", err)
			}
		case <-ctx.Done():
			return nil
		}
	}
}
