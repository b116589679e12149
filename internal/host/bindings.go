package host

import (
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/loss"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
)

// LossImage returns what identifies an image of a store in a [loss.Tracker].
func LossImage(st *store.Store, image events.ImageID) loss.Image {
	return loss.Image{History: st.Identity().History, ID: image}
}

// FenceOf returns a text that changes when an image's guest is started at another host. It is never empty.
func FenceOf(image *store.Image) string { return "@" + image.Metadata()[api.KeyStartedAt] }

// exportBound opens an image or a snapshot, and binds the session to it.
func exportBound(ctx context.Context, d Hosted, name events.ImageName, bindings *loss.Tracker) (nbd.Device, error) {
	for {
		before := find(d, name)
		device, err := d.Export(ctx, name)
		if err != nil {
			return nil, err
		}
		switch now := find(d, name); {
		case now.Image != before.Image || now.Snapshot != before.Snapshot:
			// The directory has opened or the name has moved meanwhile, so it is not known what the device shows.
			_ = device.Close(ctx) // it has not written
		case now.Export == "": // it is not of the directory's copy
			return device, nil
		default:
			return bindings.Guard(ctx, device, now)
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}
}

// find describes what has a name in a directory's copy. It returns the zero value if nothing has.
func find(d Hosted, name events.ImageName) loss.Found {
	st, err := d.Served()
	if err != nil {
		return loss.Found{}
	}
	image, ok := st.Lookup(name.Image)
	if !ok {
		return loss.Found{}
	}
	writers := st.Clients().Holds(func(h clienttable.Hold) bool { return h.Image == image.ID() && h.Mode >= events.Writing })
	found := loss.Found{
		Export: name.String(), Image: LossImage(st, image.ID()), Version: image.Version(), Cleared: st.Clients().Cleared(image.ID()),
		Shared: image.Shared(), Lenient: st.Clients().Policy().Lenient, HasWriter: len(writers) > 0,
		Timeline: fmt.Sprint(lastBreak(st.Tags()), image.NewestFloor()), Fence: FenceOf(image),
	}
	if snapshot, ok := image.Snapshot(name.Snapshot); ok {
		found.Snapshot = snapshot.ID()
		found.SnapshotUUID = snapshot.UUID()
	}
	return found
}

// lastBreak returns the chain of the last claim at which a history may have lost entries, or zero. A site that is promoted by
// force after its own entries has lost none that its clients have seen.
func lastBreak(tags []events.TagClaimed) (chain events.Chain) {
	for _, t := range tags {
		if t.Reason == events.TagLost || (t.Reason == events.TagForced && t.PredecessorSite != t.Site) {
			chain = t.Mark.Chain
		}
	}
	return chain
}
