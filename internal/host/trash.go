package host

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// trashAge is how often it is looked whether an image that is kept goes.
	trashAge = 2 * time.Second
	// trashPatience is how long a disk is nearly full before an image goes that was removed just now.
	// One that has been kept for most of its time goes after as small a part of that: so the oldest go
	// first, whichever directories they are of.
	trashPatience = 20 * time.Second
	// trashRead is how long an image stays, whatever else, after something of it was read: it is being
	// restored.
	trashRead = time.Minute
	// trashPieceBytes is the most content that an answer has, and trashLookBytes how far it looks for any.
	trashPieceBytes = 512 << 10
	trashLookBytes  = 32 << 20
)

// Trash is what this node keeps of the images that were removed from a directory: for a while, and as long
// as there is room. It is in the node's copy, and in those whose place was taken by a resync.
type Trash struct {
	Catalog Catalog // with its conflicts
	Log     *slog.Logger
	// Note has a turn noted that is about an image, or about none.
	Note func(image string, what events.Lifecycle, detail string)
	// Keep returns how long images are to be kept that are removed, and a channel that is closed when that
	// may have changed. Nil: it is this site that removes them now, and gets their space back at once.
	Keep func() (time.Duration, <-chan struct{})
	// Free returns the free and the total bytes of the disk with the images.
	Free func() (free, total uint64, err error)
	stir *wait.Signal

	mu      sync.Mutex
	read    map[string]time.Time // when something of an image was read last, by its name
	pressed time.Time            // since when the disk is nearly full; only Run uses it
}

// Handlers answer for what is kept.
func (t *Trash) Handlers() []rpc.Handler {
	return []rpc.Handler{
		on(t.Catalog, api.TrashList, func(api.Nothing) (api.Trash, error) { return t.list(), nil }),
		on(t.Catalog, api.TrashInfo, func(r api.ImageRequest) (api.RemovedImage, error) { return t.Info(r.Image) }),
		on(t.Catalog, api.TrashRead, t.Read),
		on(t.Catalog, api.TrashRemove, func(r api.ImageRequest) (api.Nothing, error) {
			t.Catalog.Conflicts.mu.Lock()
			defer t.Catalog.Conflicts.mu.Unlock()
			return api.Nothing{}, t.Catalog.Conflicts.removeTrash(r.Image)
		}),
	}
}

// all returns what is kept, oldest first.
func (t *Trash) all() []trashed {
	t.Catalog.Conflicts.mu.Lock()
	defer t.Catalog.Conflicts.mu.Unlock()
	all := t.Catalog.Conflicts.trash()
	slices.SortStableFunc(all, func(a, b trashed) int { return cmp.Compare(a.Since, b.Since) })
	return all
}

func (t *Trash) list() api.Trash {
	keep := t.Catalog.Replica.Trash().KeepsRemoved()
	out := api.Trash{Keep: keep.Seconds(), Images: []api.RemovedImage{}}
	for _, one := range t.all() {
		out.Images = append(out.Images, t.describe(one, keep))
	}
	return out
}

func (t *Trash) describe(one trashed, keep time.Duration) api.RemovedImage {
	return api.RemovedImage{
		Name: t.Catalog.Name.Join(one.Image.Name), Image: one.name(), Size: one.Image.Size, ObjectSize: one.Image.ObjectSize,
		UsedBytes: one.UsedBytes, Removed: one.Removed, KeptUntil: events.InstantOf(one.Since.Time().Add(keep)),
	}
}

func (t *Trash) find(name string) (trashed, error) {
	t.Catalog.Conflicts.mu.Lock()
	defer t.Catalog.Conflicts.mu.Unlock()
	return t.Catalog.Conflicts.findTrash(name)
}

// Info describes the image that is kept under a name.
func (t *Trash) Info(name string) (api.RemovedImage, error) {
	one, err := t.find(name)
	if err != nil {
		return api.RemovedImage{}, err
	}
	t.reading(name)
	out := t.describe(one, t.Catalog.Replica.Trash().KeepsRemoved())
	out.Metadata = one.Image.Metadata
	return out, nil
}

// Read returns the next content of an image that is kept, if there is any near the offset and before the end.
func (t *Trash) Read(r api.TrashReadRequest) (api.TrashPiece, error) {
	one, err := t.find(r.Image)
	if err != nil {
		return api.TrashPiece{}, err
	}
	t.reading(r.Image)
	if size := one.Content.Size(); r.Offset >= r.End || r.End > size {
		return api.TrashPiece{}, fault.New(fault.Usage, "bytes %d to %d of image %s, which has %d", r.Offset, r.End, r.Image, size)
	}
	end := r.Offset + min(r.End-r.Offset, trashLookBytes)
	extents, err := one.Content.Extents(r.Offset, end-r.Offset)
	if err != nil {
		return api.TrashPiece{}, err
	}
	at := r.Offset
	for _, e := range extents {
		if e.Zero {
			at += e.Length
			continue
		}
		data := make([]byte, min(e.Length, trashPieceBytes))
		_, err := one.Content.ReadAt(data, int64(at))
		return api.TrashPiece{Offset: at, Data: data, Next: at + uint64(len(data))}, err
	}
	return api.TrashPiece{Offset: end, Next: end}, nil
}

func (t *Trash) reading(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.read == nil {
		t.read = map[string]time.Time{}
	}
	t.read[name] = time.Now()
}

// isRead reports whether something of an image was read a moment ago.
func (t *Trash) isRead(name string, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.read[name]) < trashRead {
		return true
	}
	delete(t.read, name)
	return false
}

// Run gives back what is not to be kept any longer, until ctx ends. What fails there is no matter of the
// directory's.
func (t *Trash) Run(ctx context.Context) {
	said := ""
	for looks := t.stir.Poller(); ; {
		changed, err := t.heed()
		if err == nil {
			err = t.tidy(time.Now())
		}
		if err != nil && err.Error() != said {
			said = err.Error()
			t.stir.Notify() // the copy may have failed, which its compaction notices
			t.Log.Warn("images that were removed and are kept cannot be looked after", "error", err)
		}
		if !looks.NextOr(ctx, trashAge, err == nil && len(t.all()) == 0, changed) {
			return
		}
	}
}

// heed has the copy keep what it is to; changed is closed when that may be something else.
func (t *Trash) heed() (changed <-chan struct{}, err error) {
	if t.Keep == nil {
		return nil, t.Catalog.Replica.Trash().KeepNoMore()
	}
	keep, changed := t.Keep()
	return changed, t.Catalog.Replica.Trash().KeepRemoved(keep)
}

// tidy gives up the images whose time is over, and others while there is no room.
func (t *Trash) tidy(now time.Time) error {
	keep := t.Catalog.Replica.Trash().KeepsRemoved()
	kept := t.all()
	kept = slices.DeleteFunc(kept, func(one trashed) bool { return t.isRead(one.name(), now) })
	for len(kept) > 0 {
		full, err := t.nearlyFull()
		if err != nil {
			return err
		}
		switch {
		case !full:
			t.pressed = time.Time{}
		case t.pressed.IsZero():
			t.pressed = now
			const why = "the disk is nearly full: images that were removed and are kept go before their time, the oldest first"
			t.Log.Warn(why, "images", len(kept))
			t.Note("", events.TrashShrinks, why)
		}
		one := kept[0]
		if !goes(keep-now.Sub(one.Since.Time()), keep, t.pressed, now) {
			return nil
		}
		if err := t.drop(one); err != nil {
			return err
		}
		kept = kept[1:]
	}
	return nil
}

// goes decides whether an image goes that was to be kept a while longer. pressed is since when there has
// been too little room; zero: there is enough.
func goes(left, keep time.Duration, pressed, now time.Time) bool {
	if left <= 0 {
		return true
	}
	return !pressed.IsZero() && now.Sub(pressed).Seconds() > trashPatience.Seconds()*left.Seconds()/keep.Seconds()
}

func (t *Trash) drop(one trashed) error {
	t.Catalog.Conflicts.mu.Lock()
	defer t.Catalog.Conflicts.mu.Unlock()
	t.Log.Info("an image that was removed is kept no longer", "image", one.name(), "removed", one.Removed.Time())
	return t.Catalog.Conflicts.removeTrash(one.name())
}

// nearlyFull reports whether writes would soon be refused for want of room.
func (t *Trash) nearlyFull() (bool, error) {
	free, total, err := t.Free()
	reserve := diskspace.DiskReserve(total)
	return err == nil && free < reserve+reserve/4, err
}

// NewTrash returns the trash of an open copy in a folder, which is found among its conflicts from now on.
func NewTrash(c Catalog, folder string, w DamageWatch) *Trash {
	c.Conflicts.showTrash(c.Replica)
	return &Trash{Catalog: c, Log: w.Log, Note: w.Note, stir: w.Stir, Free: func() (uint64, uint64, error) { return diskspace.Free(folder) }}
}
