package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/device"
	"tidemark/internal/volume"
)

// watchInterval is how often a node looks for dead devices.
const watchInterval = 15 * time.Second

// Node gives volumes to the pods of one node.
type Node struct {
	csi.UnimplementedNodeServer
	Name  string // the node's, in Kubernetes
	Host  volume.Host
	Fence Fence
	locks locks
	// restaging maps the id of each volume that a publication has begun to stage again to the error that says why. The
	// kubelet still takes such a volume for staged, so only the next publication can finish that.
	restaging sync.Map
}

func (n *Node) register(s grpc.ServiceRegistrar) { csi.RegisterNodeServer(s, n) }

// WatchDevices fails the requests of dead devices until ctx ends. On the kernel's NBD client they would wait for ever, so
// their pods could not end, and the kubelet would never unstage.
func (n *Node) WatchDevices(ctx context.Context) {
	for {
		all, _ := n.Host.Devices.List(ctx) // their service is down when they have just died
		for _, d := range all {
			if d.State != device.Dead {
				continue
			}
			if err := n.endRequests(ctx, d); err != nil {
				n.Host.Log.Warn("the requests of a dead device may hang", "volume", d.Image, "error", err)
			}
		}
		if !wait.Sleep(ctx, watchInterval) {
			return
		}
	}
}

// endRequests fails the requests of a dead device. It keeps the device open meanwhile, so that it is not removed while it
// may be published.
func (n *Node) endRequests(ctx context.Context, d device.Device) error {
	if d.Path == "" {
		return nil
	}
	file, err := os.Open(d.Path)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }() // not written
	return n.Host.EndRequests(ctx, d)
}

// NodeGetInfo names the node. It reports no topology, because every node reaches every volume.
func (n *Node) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: n.Name}, nil
}

// NodeGetCapabilities lists the calls that are served. It leaves out VOLUME_MOUNT_GROUP, so the kubelet applies fsGroup.
func (*Node) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	reply := &csi.NodeGetCapabilitiesResponse{}
	for _, call := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME,
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_EXPAND_VOLUME,
		csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
	} {
		reply.Capabilities = append(reply.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: call}},
		})
	}
	return reply, nil
}

// change does some work on a volume under its lock. The work outlasts a caller that gives up: a long format would
// otherwise never end, and a device could appear after the call that was to remove it.
func (n *Node) change(ctx context.Context, volumeID string, work func(context.Context, volume.ID) error) error {
	if err := required("volume id", volumeID); err != nil {
		return err
	}
	unlock, err := n.locks.lock(volume.ID(volumeID))
	if err != nil {
		return err
	}
	defer unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
	defer cancel()
	return work(ctx, volume.ID(volumeID))
}

// NodeStageVolume maps a volume, and mounts its file system if it is to have one.
func (n *Node) NodeStageVolume(ctx context.Context, req *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	staging := req.GetStagingTargetPath()
	if err := requiredPath("staging path", staging); err != nil {
		return nil, err
	}
	a, err := accessOf(req.GetVolumeCapability())
	if err != nil {
		return nil, err
	}
	return &csi.NodeStageVolumeResponse{}, n.change(ctx, req.GetVolumeId(), func(ctx context.Context, id volume.ID) error {
		err := n.stage(ctx, id, a, staging)
		if errors.Is(err, volume.ErrStale) {
			err = n.restage(ctx, id, a, staging, err)
		}
		if err == nil || fault.CodeOf(err) == fault.Exists {
			return err
		}
		// After a final error the kubelet never unstages, so a device that is left would keep the volume at this node.
		if _, deviceErr := n.Host.Device(ctx, id); fault.CodeOf(deviceErr) != fault.NotFound {
			return status.Error(codes.Unavailable, status.Convert(err).Message())
		}
		return err
	})
}

// stage mounts a volume's file system at the staging path, or only maps a raw volume.
func (n *Node) stage(ctx context.Context, id volume.ID, a access, staging string) error {
	v, err := n.Host.Site.Get(ctx, id)
	if err != nil {
		return err
	}
	if err := a.check(v.Shared); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	if !a.block {
		return n.fenced(ctx, id, func() error {
			return n.Host.Mount(ctx, id, staging, volume.MountOptions{FileSystem: a.fileSystem, Options: a.options})
		})
	}

	// The kubelet stages a raw volume again for each pod, and a device that is published stays as it is.
	_, targets, err := n.publications(ctx, id)
	if fault.Ignore(fault.NotFound, err) != nil || len(targets) > 0 {
		return err
	}
	_, err = n.mapAs(ctx, id, a.readOnly)
	return err
}

// restage replaces a stale staging, unless a pod still has it. The kubelet does not unstage a volume while a new pod
// waits for it.
func (n *Node) restage(ctx context.Context, id volume.ID, a access, staging string, why error) error {
	if err := n.unstage(ctx, id, staging); err != nil {
		return fmt.Errorf("%w: %w", why, err)
	}
	n.Host.Log.Warn("a volume is staged again", "volume", id, "why", why)
	return n.stage(ctx, id, a, staging)
}

// fenced calls attach, and again after it has taken the volume from a node that is gone.
func (n *Node) fenced(ctx context.Context, id volume.ID, attach func() error) error {
	err := attach()
	held, ok := errors.AsType[*device.HeldError](err)
	if !ok {
		return err
	}
	if err := n.Fence.take(ctx, id, held.Name, n.Host.Site.HandOver); err != nil {
		return err
	}
	return attach()
}

// mapAs maps a raw volume that is not published, in place of a device of the other mode.
func (n *Node) mapAs(ctx context.Context, id volume.ID, readOnly bool) (path string, err error) {
	d, err := n.Host.Device(ctx, id)
	if err == nil && d.ReadOnly != readOnly {
		err = n.Host.Detach(ctx, id)
	}
	if fault.Ignore(fault.NotFound, err) != nil {
		return "", err
	}
	err = n.fenced(ctx, id, func() (err error) {
		path, err = n.Host.Attach(ctx, id, readOnly)
		return err
	})
	return path, err
}

// publications returns a volume's device, and the paths at which that or its file system is mounted.
func (n *Node) publications(ctx context.Context, id volume.ID) (device.Device, []volume.Mount, error) {
	d, err := n.Host.Device(ctx, id)
	if err != nil || d.Path == "" { // a dead helper may have left no device
		return d, nil, err
	}
	mounts, err := mountsOf(d.Path)
	return d, mounts, err
}

// NodeUnstageVolume unmounts and unmaps a volume, which frees it for other nodes.
func (n *Node) NodeUnstageVolume(ctx context.Context, req *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	staging := req.GetStagingTargetPath()
	if err := requiredPath("staging path", staging); err != nil {
		return nil, err
	}
	return &csi.NodeUnstageVolumeResponse{}, n.change(ctx, req.GetVolumeId(), func(ctx context.Context, id volume.ID) error {
		n.restaging.Delete(id)
		return n.unstage(ctx, id, staging)
	})
}

// unstage unmounts and detaches a volume, unless it is still published.
func (n *Node) unstage(ctx context.Context, id volume.ID, staging string) error {
	d, mounts, err := n.publications(ctx, id)
	if fault.Ignore(fault.NotFound, err) != nil {
		return err
	}
	if _, others := split(mounts, staging); len(others) > 0 {
		return fault.New(fault.Busy, "volume %s is still published at %s", id, others[0].Target)
	}
	if err := n.Host.EndRequests(ctx, d); err != nil {
		return err
	}
	if err := volume.Unmount(staging); err != nil {
		return err
	}
	if err := n.Host.Detach(ctx, id); fault.CodeOf(err) != fault.Busy {
		return err
	}
	// A container that has copied the node's mounts keeps the device busy. Removing the folder unmounts such copies.
	if err := os.Remove(staging); err != nil {
		return err
	}
	if err := os.Mkdir(staging, folderMode); err != nil {
		return err
	}
	return n.Host.Detach(ctx, id)
}

// NodePublishVolume binds a staged volume to a pod's path.
func (n *Node) NodePublishVolume(ctx context.Context, req *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	if err := requiredPath("target path", req.GetTargetPath()); err != nil {
		return nil, err
	}
	a, err := accessOf(req.GetVolumeCapability())
	if err != nil {
		return nil, err
	}
	a.readOnly = a.readOnly || req.GetReadonly()
	return &csi.NodePublishVolumeResponse{}, n.change(ctx, req.GetVolumeId(), func(ctx context.Context, id volume.ID) error {
		return n.publish(ctx, id, a, req.GetStagingTargetPath(), req.GetTargetPath())
	})
}

// publish binds a staged file system or a raw device to a pod's path. It first checks that the volume is not stale.
func (n *Node) publish(ctx context.Context, id volume.ID, a access, staging, target string) error {
	d, mounts, err := n.publications(ctx, id)
	if fault.Ignore(fault.NotFound, err) != nil {
		return err
	}
	staged, mounts := split(mounts, staging)
	published, others := split(mounts, target)
	readOnly := a.readOnly || (staged != nil && staged.ReadOnly) // by a mount option

	// Without a mount at the staging path, a bind would give the pod a folder of the node's own disk. But the first pod may
	// finish a restaging that an earlier publication has begun.
	_, restaging := n.restaging.Load(id)
	finishesRestaging := restaging && len(others) == 0
	lacksMount := !a.block && staged == nil && !finishesRestaging
	switch {
	case staging == "" || lacksMount:
		return status.Errorf(codes.FailedPrecondition, "volume %s is not staged at %q: delete its pods at this node, so that the kubelet stages it again",
			id, staging)
	case published != nil && published.ReadOnly == readOnly:
		return nil
	case published != nil:
		return fault.New(fault.Exists, "volume %s is published at %s with another read-only flag", id, target)
	case a.onePod && len(others) > 0:
		return fault.New(fault.Busy, "volume %s is for one pod, and is published at %s", id, others[0].Target)
	case a.block && len(others) == 0: // the first pod chooses the device's mode
		path, err := n.mapAs(ctx, id, readOnly)
		if err != nil {
			return err
		}
		return bind(path, target, readOnly)
	}

	if len(others) > 0 {
		err = n.Host.Check(ctx, id)
	} else {
		err = n.prepareForFirstPod(ctx, id, a, staging)
	}
	switch {
	case err != nil:
		return err
	case a.block && d.ReadOnly != readOnly:
		return fault.New(fault.Busy, "the pods of a node use raw volume %s either all read-only, or all writable", id)
	case a.block:
		return bind(d.Path, target, readOnly)
	}
	return bind(staging, target, a.readOnly)
}

// prepareForFirstPod makes a staged file system that no pod has fit for use.
func (n *Node) prepareForFirstPod(ctx context.Context, id volume.ID, a access, staging string) error {
	stored, _ := n.restaging.Load(id)
	why, restagingBegun := stored.(error)
	if !restagingBegun {
		why = n.Host.Check(ctx, id)
	}
	switch {
	case why == nil: // the last pod may have left it frozen
		return volume.Thaw(staging)
	case !errors.Is(why, volume.ErrStale):
		return why
	}
	if err := n.restage(ctx, id, a, staging, why); err != nil {
		n.restaging.Store(id, why)
		return err
	}
	n.restaging.Delete(id)
	return nil
}

// NodeUnpublishVolume removes a pod's path.
func (n *Node) NodeUnpublishVolume(ctx context.Context, req *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	target := req.GetTargetPath()
	if err := requiredPath("target path", target); err != nil {
		return nil, err
	}
	return &csi.NodeUnpublishVolumeResponse{}, n.change(ctx, req.GetVolumeId(), func(context.Context, volume.ID) error {
		if err := volume.Unmount(target); err != nil {
			return err
		}
		if err := os.Remove(target); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	})
}

// NodeExpandVolume waits until the device has the volume's size, and grows its file system.
func (n *Node) NodeExpandVolume(ctx context.Context, req *csi.NodeExpandVolumeRequest) (*csi.NodeExpandVolumeResponse, error) {
	if err := required("volume path", req.GetVolumePath()); err != nil {
		return nil, err
	}
	reply := &csi.NodeExpandVolumeResponse{}
	return reply, n.change(ctx, req.GetVolumeId(), func(ctx context.Context, id volume.ID) error {
		size, err := n.Host.Grow(ctx, id)
		reply.CapacityBytes = int64(size)
		if wanted := req.GetCapacityRange().GetRequiredBytes(); err == nil && reply.CapacityBytes < wanted {
			return status.Errorf(codes.OutOfRange, "volume %s has %d bytes, and was not expanded to %d", id, size, wanted)
		}
		return err
	})
}

// NodeGetVolumeStats returns the usage of a file system, or the size of a raw volume.
func (n *Node) NodeGetVolumeStats(ctx context.Context, req *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	if err := cmp.Or(required("volume id", req.GetVolumeId()), required("volume path", req.GetVolumePath())); err != nil {
		return nil, err
	}
	d, mounts, err := n.publications(ctx, volume.ID(req.GetVolumeId()))
	if err != nil {
		return nil, err
	}
	m, _ := split(mounts, req.GetVolumePath())
	if m == nil {
		return nil, fault.New(fault.NotFound, "volume %s is not at %s", req.GetVolumeId(), req.GetVolumePath())
	}
	if m.Root != "/" { // the device file
		size := describeUsage(csi.VolumeUsage_BYTES, volume.Usage{Total: d.Size})
		return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{size}}, nil
	}
	s, err := volume.Statistics(m.Target)
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		describeUsage(csi.VolumeUsage_BYTES, s.Bytes), describeUsage(csi.VolumeUsage_INODES, s.Inodes),
	}}, err
}

func describeUsage(unit csi.VolumeUsage_Unit, u volume.Usage) *csi.VolumeUsage {
	return &csi.VolumeUsage{Unit: unit, Total: int64(u.Total), Used: int64(u.Used), Available: int64(u.Available)}
}
