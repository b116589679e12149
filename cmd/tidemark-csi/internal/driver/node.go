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
	// restaging has an entry for each stale volume that NodePublishVolume has tried and failed to stage again. The key is
	// the volume's id, and the value is the error that showed the volume to be stale. The kubelet still believes that such
	// a volume is staged, so only the next NodePublishVolume can finish the staging.
	restaging sync.Map
}

func (n *Node) register(s grpc.ServiceRegistrar) { csi.RegisterNodeServer(s, n) }

// WatchDevices periodically looks for dead devices, whose helper process has ended, and makes their pending I/O fail.
// It returns when ctx ends. With the kernel's NBD client, that I/O would otherwise wait forever. The pods that use the
// device could then not exit, and the kubelet would never unstage the volume.
func (n *Node) WatchDevices(ctx context.Context) {
	for {
		all, _ := n.Host.Devices.List(ctx) // an error is expected: `map serve` is down when its devices have just died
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

// endRequests makes the pending I/O of a device fail, after the helper process that served the device has ended. That
// is done by an attempt to detach the device. endRequests keeps the device open during the attempt, so that the device
// is not actually removed, because it may still be bind-mounted into a pod.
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

// change calls work while it holds the volume's lock. The work continues, for up to callTimeout, even if the kubelet
// cancels its call. Otherwise a long format would never finish, and an abandoned map could create its device after a
// later call that was meant to remove the device.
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
		// After an error that it considers final, the kubelet does not unstage the volume, so a remaining device would tie
		// the volume to this node. While a device may remain, report Unavailable, which the kubelet does not consider final.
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

	// The kubelet stages a raw block volume again for each pod. If a pod uses the device already, it must not be replaced.
	_, targets, err := n.publications(ctx, id)
	if fault.Ignore(fault.NotFound, err) != nil || len(targets) > 0 {
		return err
	}
	_, err = n.mapAs(ctx, id, a.readOnly)
	return err
}

// restage unstages a stale volume and stages it again. A volume is stale if its device or file system has failed or
// belongs to another image, and why is the error that has shown this. restage fails if a pod still uses the volume. The
// driver must do this itself, because the kubelet does not unstage a volume while a new pod waits for it.
func (n *Node) restage(ctx context.Context, id volume.ID, a access, staging string, why error) error {
	if err := n.unstage(ctx, id, staging); err != nil {
		return fmt.Errorf("%w: %w", why, err)
	}
	n.Host.Log.Warn("a volume is staged again", "volume", id, "why", why)
	return n.stage(ctx, id, a, staging)
}

// fenced calls attach. If attach fails because another gateway writes to the volume, and that gateway's Kubernetes node
// is deleted or out of service, fenced takes the volume from that gateway and calls attach again.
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

// mapAs maps a raw block volume read-only or writable, and returns the path of its device. If the volume is mapped in
// the other mode, mapAs detaches it first, so the caller must have checked that no pod uses the device.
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

// publications returns a volume's block device on this node, and all mounts of the device's file system or of its
// device file. Those are the mounts at the staging path and at the paths of pods.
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

// unstage unmounts a volume from the staging path, and detaches its device. It fails with busy if the volume is still
// mounted at a pod's path.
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

// publish makes a staged volume appear at target, the path of a pod. It bind-mounts either the file system at the
// staging path or, for a raw block volume, the device file. It first checks that the volume is not stale, that is, that
// its device and file system still work and belong to the right image.
func (n *Node) publish(ctx context.Context, id volume.ID, a access, staging, target string) error {
	d, mounts, err := n.publications(ctx, id)
	if fault.Ignore(fault.NotFound, err) != nil {
		return err
	}
	staged, mounts := split(mounts, staging)
	published, others := split(mounts, target)
	readOnly := a.readOnly || (staged != nil && staged.ReadOnly) // a mount option may have made the staged mount read-only

	// Without a mount at the staging path, a bind mount would give the pod a folder of the node's own disk, so that is
	// refused. The exception is a stale volume that an earlier call has unmounted and failed to mount again. If no other
	// pod uses that volume, prepareForFirstPod mounts it below.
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

// prepareForFirstPod makes sure that a staged file system, which no pod uses at present, works for a new pod. If the
// volume is stale, because its device or file system has failed or belongs to another image, it is unmounted and staged
// again. A failure of that is remembered in n.restaging, so that the next call tries again.
func (n *Node) prepareForFirstPod(ctx context.Context, id volume.ID, a access, staging string) error {
	stored, _ := n.restaging.Load(id)
	why, restagingBegun := stored.(error)
	if !restagingBegun {
		why = n.Host.Check(ctx, id)
	}
	switch {
	case why == nil: // the volume works, but the previous pod may have left its file system frozen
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
	if m.Root != "/" { // a bind mount of the device file, so the volume is a raw block device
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
