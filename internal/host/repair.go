package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

const (
	// partTimeout bounds the wait for the next part of an object from another site.
	partTimeout = 20 * time.Second
	// repairTries bounds the requests for a block whose object is being written, or lags at the other site.
	// repairRetryDelay is the pause between two tries.
	repairTries      = 50
	repairRetryDelay = 100 * time.Millisecond
)

// ExactVersions returns the range (after, upTo] of versions that identify the same content in two copies. After the
// common part of the histories, the same tags may have been assigned twice. Up to a tag that gave up a lost journal,
// images may contain parts of the lost writes, and any forgotten tag may have been such a tag.
func ExactVersions(ours, theirs lineage.History) (after, upTo events.Position) {
	for _, tags := range [][]events.TagClaimed{ours.Tags, theirs.Tags} {
		for i, t := range tags {
			if i == 0 || t.Reason == events.TagLost {
				after = max(after, t.Predecessor.Position)
			}
		}
	}
	return after, lineage.Compare(ours, theirs).Common.Position
}

// Repair replaces unreadable blocks of a primary with content from other sites. It writes only into an object that has
// exactly the version of that content.
type Repair struct {
	Replica *store.Store
	Others  []Holding // copies of the directory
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
			index, ok, err := r.Replica.Reader().NextObject(view, from)
			if errors.Is(err, store.ErrNotFound) || err == nil && !ok {
				break // the view was removed, or has no more objects
			}
			if err == nil {
				err = r.object(ctx, image, view, index, &out)
			}
			if err != nil {
				return out, err
			}
			from = index + 1
			out.Objects++
			onProgress(rpc.Progress{Objects: out.Objects, ObjectsTotal: max(out.Objects, image.Info().Objects)})
		}
	}
	r.Replica.Reader().ReadAgain()
	return out, nil
}

// object repairs one object of a view if necessary, and adds what stays unreadable to out.
func (r Repair) object(ctx context.Context, image *store.Image, view store.View, index uint64, out *api.Repaired) error {
	before, err := r.Replica.Reader().Digest(view, index)
	if err != nil || before.Failure == nil {
		return ignoreGone(err)
	}
	out.Damaged += uint64(len(before.Unread()))
	why := r.fetch(ctx, view, index)
	after, err := r.Replica.Reader().Digest(view, index)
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

// fetch repairs an object from the first site that has it in the local version, or returns why no site has.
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
		now, err := r.Replica.Reader().Digest(view, index)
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

// fetchFrom repairs an object's unreadable blocks from one site. It returns false and no error if the versions
// differed.
func (r Repair) fetchFrom(ctx context.Context, other Holding, view store.View, index uint64, now store.ObjectDigest) (done bool, err error) {
	ours := HistoryOf(r.Replica)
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
		return true, r.Replica.RepairSnapshot(view, index, content)
	}
	w, err := r.Replica.Witnesses().RepairAt(view.Image, index, content)
	if err != nil {
		return true, err
	}
	defer w.Stop()
	select {
	case <-w.Done():
		return true, w.Err()
	default: // the object was written in the meantime
		return false, nil
	}
}

// content fetches blocks of an object, and joins their parts.
func (h Holding) content(ctx context.Context, r api.VerifyContentRequest) (store.ObjectCopy, error) {
	var object store.ObjectCopy
	parts, err := rpc.CallSeries(h.Conn, api.HostSubject(h.Directory, api.VerifyContent), r)
	if err != nil {
		return object, err
	}
	defer parts.Close()
	for next := uint32(0); ; next++ {
		part, err := nextPart(ctx, parts)
		if err != nil {
			return object, err
		}
		if next == 0 {
			object.Version, object.AtLeast, object.AtMost, object.Blocks = part.Version, part.AtLeast, part.AtMost, wordsOf(part.Blocks)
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

func nextPart(ctx context.Context, parts *rpc.Series) (*events.ObjectPart, error) {
	ctx, cancel := context.WithTimeout(ctx, partTimeout)
	defer cancel()
	data, err := parts.Next(ctx)
	if err != nil {
		return nil, err
	}
	return events.DecodeObjectPart(data)
}
