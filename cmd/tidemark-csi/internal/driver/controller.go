package driver

import (
	"cmp"
	"context"
	"log/slog"
	"math"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"tidemark/internal/base/fault"
	"tidemark/internal/volume"
)

// Controller creates, changes and deletes the volumes and snapshots of a site. A cluster runs one.
type Controller struct {
	csi.UnimplementedControllerServer
	Site  *volume.Site
	Pool  string // for a storage class that names none
	Fence Fence
	Log   *slog.Logger
	locks locks
}

func (c *Controller) register(s grpc.ServiceRegistrar) { csi.RegisterControllerServer(s, c) }

// ControllerGetCapabilities lists the calls that are served.
func (*Controller) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	reply := &csi.ControllerGetCapabilitiesResponse{}
	for _, call := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES,
		csi.ControllerServiceCapability_RPC_GET_CAPACITY,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
		csi.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
	} {
		reply.Capabilities = append(reply.Capabilities, &csi.ControllerServiceCapability{
			Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: call}},
		})
	}
	return reply, nil
}

// CreateVolume creates an empty volume, or a copy of a snapshot or of another volume.
func (c *Controller) CreateVolume(ctx context.Context, req *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	if err := required("name", req.GetName()); err != nil {
		return nil, err
	}
	o, err := optionsOf(req)
	if err != nil {
		return nil, err
	}
	o.Pool = cmp.Or(o.Pool, c.Pool)
	id, err := volume.NewID(o.Pool, o.Group, req.GetName())
	if err != nil {
		return nil, err
	}

	unlock, err := c.locks.lock(id)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if o.From != "" {
		unlock, err := c.locks.share(volumeIn(o.From))
		if err != nil {
			return nil, err
		}
		defer unlock()
	}
	v, err := c.Site.Create(ctx, req.GetName(), o)
	if err != nil {
		return nil, err
	}
	matchesRequest := fits(req.GetCapacityRange(), v.Size) && v.From == o.From && v.Shared == o.Shared
	if !matchesRequest {
		return nil, fault.New(fault.Exists, "volume %s exists with another size, source or access mode", id)
	}
	return &csi.CreateVolumeResponse{Volume: describeVolume(v)}, nil
}

func describeVolume(v volume.Volume) *csi.Volume {
	d := &csi.Volume{VolumeId: string(v.ID), CapacityBytes: int64(v.Size)}
	switch {
	case v.From == "":
	case v.From == string(volumeIn(v.From)): // the source's id has no @SNAPSHOT, so the source is a volume
		source := &csi.VolumeContentSource_VolumeSource{VolumeId: v.From}
		d.ContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: source}}
	default:
		source := &csi.VolumeContentSource_SnapshotSource{SnapshotId: v.From}
		d.ContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: source}}
	}
	return d
}

// DeleteVolume deletes a volume that no node uses. Its snapshots stay.
func (c *Controller) DeleteVolume(ctx context.Context, req *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	if err := required("volume id", req.GetVolumeId()); err != nil {
		return nil, err
	}
	id := volume.ID(req.GetVolumeId())
	unlock, err := c.locks.lock(id)
	if err != nil {
		return nil, err
	}
	defer unlock()
	refusal := c.Site.Delete(ctx, id)
	if fault.CodeOf(refusal) != fault.Busy {
		return &csi.DeleteVolumeResponse{}, c.unlessReplica(refusal)
	}

	// The volume is in use. A Kubernetes node that is deleted or out of service never releases its volumes, so evict the
	// gateways of such nodes. Fence.take fails for any other client that has the volume open.
	holders, err := c.Site.Holders(ctx, id)
	if fault.CodeOf(err) == fault.NotFound { // the volume is gone, but its space is not free yet
		return nil, refusal
	} else if err != nil {
		return nil, err
	}
	for _, h := range holders {
		if err := c.Fence.take(ctx, id, h.Name, c.Site.Evict); err != nil {
			return nil, err
		}
	}
	return &csi.DeleteVolumeResponse{}, c.Site.Delete(ctx, id)
}

// unlessReplica returns err, the result of deleting a volume or a snapshot, unless the deletion was refused because
// this site has only a replica. In that case it reports success, although nothing was deleted.
//
// Kubernetes' CSI sidecars repeat a failed deletion forever. The deletion would therefore succeed as soon as this site
// is promoted, and destroy data that belongs to the Kubernetes cluster at the other site.
func (c *Controller) unlessReplica(err error) error {
	if fault.CodeOf(err) != fault.NotPrimary {
		return err
	}
	c.Log.Warn("Kubernetes forgets a volume or snapshot, but it stays, because this site is not its primary", "error", err)
	return nil
}

// ControllerExpandVolume grows a volume's image. Its node then waits for the device, and grows the file system.
func (c *Controller) ControllerExpandVolume(ctx context.Context, req *csi.ControllerExpandVolumeRequest) (*csi.ControllerExpandVolumeResponse, error) {
	size, err := sizeIn(req.GetCapacityRange())
	if err != nil {
		return nil, err
	}
	if req.GetVolumeId() == "" || size == 0 {
		return nil, fault.New(fault.Usage, "the request needs a volume id and a capacity range")
	}
	id := volume.ID(req.GetVolumeId())
	unlock, err := c.locks.lock(id)
	if err != nil {
		return nil, err
	}
	defer unlock()
	v, err := c.Site.Expand(ctx, id, size)
	return &csi.ControllerExpandVolumeResponse{CapacityBytes: int64(v.Size), NodeExpansionRequired: true}, err
}

// ValidateVolumeCapabilities tells whether a volume supports all the capabilities, that is, the access types and modes,
// that the request lists.
func (c *Controller) ValidateVolumeCapabilities(ctx context.Context, req *csi.ValidateVolumeCapabilitiesRequest) (*csi.ValidateVolumeCapabilitiesResponse, error) {
	if req.GetVolumeId() == "" || len(req.GetVolumeCapabilities()) == 0 {
		return nil, fault.New(fault.Usage, "the request needs a volume id and a volume capability")
	}
	v, err := c.Site.Get(ctx, volume.ID(req.GetVolumeId()))
	if err != nil {
		return nil, err
	}
	reply := &csi.ValidateVolumeCapabilitiesResponse{}
	if why := checkOffered(v.Shared, req.GetVolumeCapabilities()); why != nil {
		reply.Message = why.Error()
	} else {
		reply.Confirmed = &csi.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: req.GetVolumeCapabilities()}
	}
	return reply, nil
}

// ListVolumes lists the volumes of all pools.
func (c *Controller) ListVolumes(ctx context.Context, req *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	all, err := c.Site.List(ctx, "")
	if err != nil {
		return nil, err
	}
	page, next, err := pageOf(all, func(v volume.Volume) string { return string(v.ID) }, req.GetStartingToken(), req.GetMaxEntries())
	reply := &csi.ListVolumesResponse{NextToken: next}
	for _, v := range page {
		reply.Entries = append(reply.Entries, &csi.ListVolumesResponse_Entry{Volume: describeVolume(v)})
	}
	return reply, err
}

// GetCapacity returns the site's free space. Volumes take space only as they are written, so the free space does not
// limit their sizes.
func (c *Controller) GetCapacity(ctx context.Context, _ *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	free, err := c.Site.Capacity(ctx)
	return &csi.GetCapacityResponse{AvailableCapacity: int64(min(free, math.MaxInt64))}, err
}
