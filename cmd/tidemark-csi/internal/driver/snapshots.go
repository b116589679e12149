package driver

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/protobuf/types/known/timestamppb"

	"tidemark/internal/base/fault"
	"tidemark/internal/volume"
)

// namesakeTimeout bounds the search for a snapshot's name among all volumes.
const namesakeTimeout = 5 * time.Second

// CreateSnapshot takes a snapshot, which is ready at once.
func (c *Controller) CreateSnapshot(ctx context.Context, req *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	if err := cmp.Or(required("name", req.GetName()), required("source volume id", req.GetSourceVolumeId())); err != nil {
		return nil, err
	}
	if len(ownParameters(req.GetParameters())) > 0 {
		return nil, fault.New(fault.Usage, "a snapshot class has no parameters")
	}
	id := volume.ID(req.GetSourceVolumeId())
	unlock, err := c.locks.lock(id)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if c.hasNamesake(ctx, id, req.GetName()) {
		return nil, fault.New(fault.Exists, "another volume has a snapshot called %s", req.GetName())
	}
	s, err := c.Site.CreateSnapshot(ctx, id, req.GetName())
	return &csi.CreateSnapshotResponse{Snapshot: describeSnapshot(s)}, err
}

// hasNamesake reports whether a volume other than id is known to have a snapshot with the given name. The CSI
// specification forbids such duplicates. A duplicate would do no harm here, because a snapshot's id includes its
// volume. So errors are ignored, lest one unavailable volume prevent snapshots of all other volumes.
func (c *Controller) hasNamesake(ctx context.Context, id volume.ID, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, namesakeTimeout)
	defer cancel()
	all, _ := c.Site.Snapshots(ctx, "") // those that are known
	return slices.ContainsFunc(all, func(s volume.Snapshot) bool { return s.Name == volume.SnapshotName(name) && s.Volume != id })
}

func describeSnapshot(s volume.Snapshot) *csi.Snapshot {
	return &csi.Snapshot{
		SnapshotId: string(s.ID), SourceVolumeId: string(s.Volume), SizeBytes: int64(s.Size),
		CreationTime: timestamppb.New(s.Created), ReadyToUse: true,
	}
}

// DeleteSnapshot deletes a snapshot. If that was the last snapshot of a deleted volume, the volume's image is removed
// too.
func (c *Controller) DeleteSnapshot(ctx context.Context, req *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	if err := required("snapshot id", req.GetSnapshotId()); err != nil {
		return nil, err
	}
	unlock, err := c.locks.lock(volumeIn(req.GetSnapshotId()))
	if err != nil {
		return nil, err
	}
	defer unlock()
	err = c.Site.DeleteSnapshot(ctx, volume.SnapshotID(req.GetSnapshotId()))
	return &csi.DeleteSnapshotResponse{}, c.unlessReplica(err)
}

// ListSnapshots lists all snapshots, those of a volume, or the one with an id.
func (c *Controller) ListSnapshots(ctx context.Context, req *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	only := req.GetSnapshotId()
	all, err := c.Site.Snapshots(ctx, cmp.Or(volume.ID(req.GetSourceVolumeId()), volumeIn(only)))
	if fault.Ignore(fault.NotFound, err) != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(s volume.Snapshot) bool { return only != "" && string(s.ID) != only })
	page, next, err := pageOf(all, func(s volume.Snapshot) string { return string(s.ID) }, req.GetStartingToken(), req.GetMaxEntries())
	reply := &csi.ListSnapshotsResponse{NextToken: next}
	for _, s := range page {
		reply.Entries = append(reply.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: describeSnapshot(s)})
	}
	return reply, err
}
