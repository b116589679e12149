package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

const (
	// damageCheckInterval is how often a copy is checked for unreported damage.
	damageCheckInterval = 2 * time.Second
	// rereadChecks is the number of checks between retries of unreadable ranges.
	rereadChecks = 5
)

// DamageOf describes a store's quarantined images, unreadable ranges and stray files.
func DamageOf(st *store.Store) api.Damage {
	d := api.Damage{ReadErrors: st.Reader().ReadErrors(), StrayFiles: st.Strays()}
	for _, a := range st.QuarantinedImages() {
		d.Quarantined = append(d.Quarantined, quarantineOf(a.Name, a.Quarantine))
	}
	for _, u := range st.Reader().Unreadable() {
		d.Unreadable = append(d.Unreadable, api.Unreadable{Image: u.Image, Offset: u.Offset, Length: u.Length, Cause: u.Cause})
	}
	return d
}

func quarantineOf(name string, a store.Quarantine) api.Quarantine {
	return api.Quarantine{Image: name, From: a.From, Since: a.Since, Cause: a.Cause, Absent: a.Absent}
}

// DamageWatch reports damage once for each image, not for each entry or read.
type DamageWatch struct {
	Log *slog.Logger
	// Emit emits a lifecycle event about an image.
	Emit func(image string, what events.Lifecycle, detail string)
	// Wakeup is [Directory.Wakeup]. It may be nil.
	Wakeup *wait.Signal
}

// Run reports damage to an open store, and periodically retries its unreadable ranges, until ctx ends.
func (w DamageWatch) Run(ctx context.Context, st *store.Store) error {
	if strays := st.Strays(); len(strays) > 0 {
		w.Log.Warn("layer files that the metadata do not list are preserved", "files", strays)
	}
	var quarantined []store.QuarantinedImage
	unreadable := map[string]bool{}
	for poller, checks := w.Wakeup.Poller(), 1; ; checks++ {
		consistent := st.Consistent() // a first sync quarantines images without an entry
		now := st.QuarantinedImages()
		w.reportQuarantined(quarantined, now)
		w.ReportRestored(quarantined, now)
		quarantined = now
		unreadable = w.reportUnreadable(unreadable, st.Reader().Unreadable())
		if !poller.Next(ctx, damageCheckInterval, consistent && len(quarantined)+len(unreadable) == 0) {
			return nil
		}
		if checks%rereadChecks == 0 {
			st.Reader().RetryUnreadable()
		}
	}
}

// reportQuarantined reports the newly quarantined images.
func (w DamageWatch) reportQuarantined(before, now []store.QuarantinedImage) {
	for _, a := range without(now, before) {
		w.Log.Error("an image was quarantined", "image", a.Name, "from", a.From.String(), "cause", a.Cause)
		w.Emit(a.Name, events.ImageAside, fmt.Sprintf("it lacks everything from %v on: %s", a.From, a.Cause))
	}
}

// ReportRestored logs and emits an event for each image that has left quarantine.
func (w DamageWatch) ReportRestored(before, now []store.QuarantinedImage) {
	for _, a := range without(before, now) {
		w.Log.Info("an image is no longer quarantined", "image", a.Name)
		w.Emit(a.Name, events.ImageWhole, "")
	}
}

// without returns the images in some that are not in others.
func without(some, others []store.QuarantinedImage) []store.QuarantinedImage {
	known := make(map[events.ImageID]bool, len(others))
	for _, o := range others {
		known[o.ID] = true
	}
	var left []store.QuarantinedImage
	for _, s := range some {
		if !known[s.ID] {
			left = append(left, s)
		}
	}
	return left
}

// reportUnreadable reports the images that have become unreadable or fully readable again. It returns the images that
// still have unreadable ranges.
func (w DamageWatch) reportUnreadable(before map[string]bool, places []store.Unreadable) (now map[string]bool) {
	now = map[string]bool{}
	for _, p := range places {
		if !now[p.Image] && !before[p.Image] {
			w.Log.Error("an image cannot be read", "image", p.Image, "offset", p.Offset, "length", p.Length, "cause", p.Cause)
			w.Emit(p.Image, events.ReadFailed, fmt.Sprintf("%s at %d: %s", overview.Size(p.Length), p.Offset, p.Cause))
		}
		now[p.Image] = true
	}
	for image := range before {
		if !now[image] {
			w.Log.Info("an image can be read again", "image", image)
			w.Emit(image, events.ReadRestored, "")
		}
	}
	return now
}

const (
	// partTimeout bounds the wait for the next part of an object from another site.
	partTimeout = 20 * time.Second
	// repairTries bounds the requests for a block whose object is being written, or lags at the other site.
	// repairRetryDelay is the pause between two tries.
	repairTries      = 50
	repairRetryDelay = 100 * time.Millisecond
)

// ExactVersions is [lineage.ExactVersions].
func ExactVersions(ours, theirs lineage.History) (after, upTo events.Position) {
	return lineage.ExactVersions(ours, theirs)
}

// Repair replaces unreadable blocks of a primary with content from other sites. It writes only into an object that has
// exactly the version of that content.
type Repair struct {
	Store  *store.Store
	Others []RemoteCopy // copies of the directory
	// Unreached is why some sites could not be contacted, or nil.
	Unreached error
}

// Image reads all of an image and its snapshots, and repairs what cannot be read. Snapshots come first, because they
// own the blocks that they share with the image.
func (r Repair) Image(ctx context.Context, image *store.Image, onProgress func(rpc.Progress)) (api.Repaired, error) {
	out := api.Repaired{Left: []api.Unreadable{}}
	views := []store.View{}
	for _, s := range image.Snapshots() {
		views = append(views, store.View{Image: image.ID(), Snapshot: s.ID})
	}
	for _, view := range append(views, store.View{Image: image.ID()}) {
		for from := uint64(0); ; {
			index, ok, err := r.Store.Reader().NextObject(view, from)
			if errors.Is(err, store.ErrNotFound) || err == nil && !ok {
				break // the view was removed, or has no more objects
			}
			if err == nil {
				err = r.repairObject(ctx, image, view, index, &out)
			}
			if err != nil {
				return out, err
			}
			from = index + 1
			out.Objects++
			onProgress(rpc.Progress{Objects: out.Objects, ObjectsTotal: max(out.Objects, image.Info().Objects)})
		}
	}
	r.Store.Reader().RetryUnreadable()
	return out, nil
}

// repairObject repairs one object of a view if necessary, and adds the counts and any unreadable rest to out.
func (r Repair) repairObject(ctx context.Context, image *store.Image, view store.View, index uint64, out *api.Repaired) error {
	before, err := r.Store.Reader().Digest(view, index)
	if err != nil || before.Failure == nil {
		return ignoreGone(err)
	}
	out.Damaged += uint64(len(before.Unread()))
	why := r.fetch(ctx, view, index)
	after, err := r.Store.Reader().Digest(view, index)
	if err != nil {
		return ignoreGone(err)
	}
	left := after.Unread()
	out.Repaired += uint64(len(before.Unread()) - min(len(left), len(before.Unread())))
	if len(left) > 0 {
		if why == nil {
			why = after.Failure
		}
		out.Left = append(out.Left, api.Unreadable{
			Image: image.Name(), Offset: index*image.ObjectSize() + left[0]*store.BlockSize,
			Length: (left[len(left)-1] - left[0] + 1) * store.BlockSize, Cause: why.Error(),
		})
	}
	return ctx.Err()
}

// ignoreGone returns nil for the error of a view that was removed in the meantime.
func ignoreGone(err error) error {
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	return err
}

// fetch repairs an object from the first site that has it in the local version, and retries while the versions differ.
// It returns the reason if no site can supply it.
func (r Repair) fetch(ctx context.Context, view store.View, index uint64) error {
	why := r.Unreached
	if why == nil {
		why = fault.New(fault.NotFound, "no other site mirrors it")
	}
	for try := range repairTries {
		if try > 0 {
			if !wait.Sleep(ctx, repairRetryDelay) {
				return ctx.Err()
			}
		}
		now, err := r.Store.Reader().Digest(view, index)
		if err != nil || now.Failure == nil {
			return err
		}
		again := false
		for _, other := range r.Others {
			done, err := r.fetchFrom(ctx, other, view, index, now)
			if done {
				return err
			}
			again = again || err == nil
			if err != nil {
				why = fmt.Errorf("site %s: %w", other.Peer.Site, err)
			}
		}
		if !again {
			return why
		}
	}
	return fault.New(fault.Busy, "no other site had it in the version that it had here; try again while less is written to it")
}

// fetchFrom repairs an object's unreadable blocks from one site. done means that a repair was attempted, with the
// result err. It returns false and no error if the versions differed.
func (r Repair) fetchFrom(ctx context.Context, other RemoteCopy, view store.View, index uint64, now store.ObjectDigest) (done bool, err error) {
	ours := HistoryOf(r.Store)
	theirs, err := other.History(ctx, ours)
	if err != nil {
		return false, err
	}
	if after, upTo := ExactVersions(ours, theirs); now.Version <= after || now.Version > upTo {
		return false, fault.New(fault.Busy, "it is not known to have the same content as this copy")
	}
	blocks := make([]uint64, (len(now.Blocks)+63)/64)
	for _, b := range now.Unread() {
		blocks[b/64] |= 1 << (b % 64)
	}
	content, err := other.content(ctx, api.VerifyContentRequest{
		VerifyObjectRequest: api.VerifyObjectRequest{Site: other.Self, Image: view.Image, Snapshot: view.Snapshot, Index: index}, Blocks: blocks,
	})
	if err != nil || content.Version != now.Version {
		return false, err
	}
	if view.Snapshot != 0 {
		return true, r.Store.RepairSnapshot(view, index, content)
	}
	w, err := r.Store.Waiters().RepairAt(view.Image, index, content)
	if err != nil {
		return true, err
	}
	defer w.Stop()
	if !wait.Fired(w.Done()) { // the object was written in the meantime
		return false, nil
	}
	return true, w.Err()
}

// content fetches blocks of an object, and joins their parts.
func (rc RemoteCopy) content(ctx context.Context, r api.VerifyContentRequest) (store.ObjectCopy, error) {
	var object store.ObjectCopy
	parts, err := rpc.CallSeries(rc.Conn, api.HostSubject(rc.Directory, api.VerifyContent), r)
	if err != nil {
		return object, err
	}
	defer parts.Close()
	for next := uint32(0); ; next++ {
		part, err := NextPart(ctx, parts, partTimeout)
		if err != nil {
			return object, err
		}
		if next == 0 {
			object.Version, object.AtLeast, object.AtMost, object.Blocks = part.Version, part.AtLeast, part.AtMost, DecodeBitmap(part.Blocks)
		}
		object.Data = append(object.Data, part.Data...)
		switch {
		case part.Part != next || len(object.Data) > store.ObjectSizeMax || !slices.Equal(object.Blocks, r.Blocks):
			return object, fault.New(fault.Corrupt, "its reply does not match the request")
		case next+1 == part.Parts:
			return object, nil
		}
	}
}

// NextPart receives and decodes the next part of an object, within timeout.
func NextPart(ctx context.Context, parts *rpc.Series, timeout time.Duration) (*events.ObjectPart, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	data, err := parts.Next(ctx)
	if err != nil {
		return nil, err
	}
	return events.DecodeObjectPart(data)
}

// CheckReadable returns an error for the first image of which a part is unreadable, or nil.
func CheckReadable(st *store.Store) error {
	if places := st.Reader().Unreadable(); len(places) > 0 {
		return fmt.Errorf("image %s cannot be read: %s", places[0].Image, places[0].Cause)
	}
	return nil
}
