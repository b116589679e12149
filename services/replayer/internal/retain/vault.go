package retain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

var (
	// errNoPoints is the error of a folder that a crash has left before it had a point, or while it was deleted.
	errNoPoints = errors.New("it has no points")
	errClosed   = errors.New("it has expired, or its service has stopped")
)

// vault is one vault's folder. Its store is opened on demand, and again after a failure.
type vault struct {
	service *host.Service
	number  uint32
	folder  string

	mu     sync.Mutex // serialises all uses of the store
	store  *store.Store
	closed bool // for good
}

// use calls f with the open store. After an error the store is closed, and so returns to its last checkpoint.
func (v *vault) use(f func(*store.Store) error) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.open(); err != nil {
		return storeError{err}
	}
	err := f(v.store)
	if err != nil {
		err = storeError{errors.Join(err, v.store.Close())}
		v.store = nil
	}
	return err
}

// storeError is an error of a vault's store, and not of the journal.
type storeError struct{ error }

func (e storeError) Unwrap() error { return e.error }

// recordReach durably records that entries up to the position to may be applied to the vault's store st. After a crash,
// that tells how far the vault must replay to be consistent again. The record never moves back. It is kept in the
// store's due marker, which normally holds a journal sequence. A vault stores a position there, because it can outlast
// a journal.
func recordReach(st *store.Store, to events.Position) error {
	at, known := reach(st)
	if known && at >= to {
		return nil
	}
	// After a crash that left no record, entries up to any position may have been applied. A new record could be too low.
	if !known && st.Recovering() {
		return nil
	}
	return st.Markers().RecordDue(uint64(to))
}

// reach returns the position beyond which nothing was ever applied to a vault.
func reach(st *store.Store) (_ events.Position, known bool) {
	at, known := st.Markers().RecordedDue()
	return events.Position(at), known
}

// finishRecovery ends a vault's recovery from a crash, if the vault has replayed everything that it may have applied
// before the crash. While it is recovering, a vault sets no points and frees no space.
func finishRecovery(st *store.Store) {
	if at, known := reach(st); known && st.Applied().Position >= at {
		st.FinishRecovery()
	}
}

// open opens the store, unless it is open. The caller holds mu.
func (v *vault) open() error {
	switch {
	case v.closed:
		return fault.New(fault.NotFound, "%w", errClosed)
	case v.store != nil:
		return nil
	}
	st, err := store.Open(v.service.FS, v.folder)
	switch {
	case errors.Is(err, store.ErrNoStore):
		return errNoPoints
	case err != nil:
		return err
	case st.Vault() == nil:
		return errors.Join(errNoPoints, st.Close())
	}
	st.Compactor().KeepWithin(v.service.Space)
	v.service.WatchFiles(st)
	finishRecovery(st)
	v.store = st
	return nil
}

// close closes the store for good, at a checkpoint if it can.
func (v *vault) close(ctx context.Context) (err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.closed = true
	if v.store != nil {
		_, err = v.store.Checkpoint(context.WithoutCancel(ctx))
		err = errors.Join(err, v.store.Close())
		v.store = nil
	}
	return err
}

// destroy deletes the vault. Its clones keep the files that they share.
func (v *vault) destroy(ctx context.Context) error {
	_ = v.close(ctx) // its last changes no longer matter
	if err := store.Destroy(v.service.FS, v.folder); err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	return nil
}

// list describes the vault's points, oldest first.
func (v *vault) list() (all []api.RetainedPoint, err error) {
	err = v.use(func(st *store.Store) error {
		present, err := st.Outline()
		next := &store.RestorePoint{Images: present.Images, Snapshots: present.Snapshots}
		for _, p := range slices.Backward(st.Vault().List()) {
			all = append(all, describe(api.VaultID{Node: v.service.Node.Name, Number: v.number}, p, next))
			next = p.Content
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("vault %d at node %s: %w", v.number, v.service.Node.Name, err)
	}
	slices.Reverse(all)
	return all, nil
}

// lastWithMax is how many names describe the removals after one point.
const lastWithMax = 32

// describe returns the listing of the retained point p in the vault id. next is the content of the following point, or
// the vault's present content. The images and snapshots that p has and next lacks are listed too, because p is the last
// point from which they can be recovered.
func describe(id api.VaultID, p store.VaultPoint, next *store.RestorePoint) api.RetainedPoint {
	images := map[events.ImageID]bool{}
	snapshots := map[events.SnapshotID]bool{}
	for _, img := range next.Images {
		images[img.ID] = true
	}
	for _, s := range next.Snapshots {
		snapshots[s.ID] = true
	}
	gone := []string{}
	names := map[events.ImageID]string{}
	for _, img := range p.Content.Images {
		names[img.ID] = img.Name
		if !images[img.ID] {
			gone = append(gone, img.Name)
		}
	}
	for _, s := range p.Content.Snapshots {
		if !snapshots[s.ID] {
			gone = append(gone, names[s.Image]+"@"+s.Name)
		}
	}
	out := api.RetainedPoint{
		VaultID: id, Position: p.Position, Time: p.Time, CompleteUntil: p.Complete, PrimaryTime: p.Content.Time, Mark: p.Mark,
		Images: len(p.Content.Images), Snapshots: len(p.Content.Snapshots),
		Restoring: slices.ContainsFunc(p.Content.Jobs, store.Job.Restores),
		LastWith:  gone[:min(len(gone), lastWithMax)], LastWithCount: len(gone),
	}
	if left := p.Left.Seconds(); left >= 0 {
		out.ExpiresIn = &left
	}
	return out
}
