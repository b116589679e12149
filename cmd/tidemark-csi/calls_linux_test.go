//go:build medium || long

package main

// This file makes the calls that the sidecars and the kubelet make for claims and pods.

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tidemark/internal/device"
	"tidemark/internal/harness/fileload"
	"tidemark/internal/harness/sitetest"
)

const (
	readWriteOnce = csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER
	readWriteMany = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
)

func fileSystem(kind string, options ...string) *csi.VolumeCapability {
	return &csi.VolumeCapability{
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: readWriteOnce},
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: kind, MountFlags: options}},
	}
}

func rawBlock(mode csi.VolumeCapability_AccessMode_Mode) *csi.VolumeCapability {
	return &csi.VolumeCapability{
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode},
		AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
	}
}

// claim is a volume, and the way in which pods use it.
type claim struct {
	name, id   string
	size       int64
	use        *csi.VolumeCapability
	from       *csi.VolumeContentSource
	parameters map[string]string
}

func (v claim) request() *csi.CreateVolumeRequest {
	return &csi.CreateVolumeRequest{
		Name: v.name, CapacityRange: &csi.CapacityRange{RequiredBytes: v.size}, VolumeCapabilities: []*csi.VolumeCapability{v.use},
		VolumeContentSource: v.from, Parameters: v.parameters,
	}
}

func (v claim) asSource() *csi.VolumeContentSource {
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: v.id}}}
}

func (c *cluster) create(v claim) claim {
	c.t.Helper()
	reply, err := c.CreateVolume(c.t.Context(), v.request())
	must(c.t, err)
	if v.id = reply.GetVolume().GetVolumeId(); reply.GetVolume().GetCapacityBytes() != v.size {
		c.t.Errorf("asked for %d bytes, and got %v", v.size, reply)
	}
	return v
}

func (c *cluster) delete(v claim) error {
	_, err := c.DeleteVolume(c.t.Context(), &csi.DeleteVolumeRequest{VolumeId: v.id})
	return err
}

func (c *cluster) snapshot(v claim, name string) *csi.VolumeContentSource {
	c.t.Helper()
	reply, err := c.CreateSnapshot(c.t.Context(), &csi.CreateSnapshotRequest{SourceVolumeId: v.id, Name: name})
	must(c.t, err)
	source := &csi.VolumeContentSource_SnapshotSource{SnapshotId: reply.GetSnapshot().GetSnapshotId()}
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: source}}
}

// expand grows a volume that a pod uses.
func (c *cluster) expand(n *node, v claim, pod string, size int64) {
	c.t.Helper()
	wanted := &csi.CapacityRange{RequiredBytes: size}
	_, err := c.ControllerExpandVolume(c.t.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: v.id, CapacityRange: wanted})
	must(c.t, err)
	_, err = n.NodeExpandVolume(c.t.Context(), &csi.NodeExpandVolumeRequest{VolumeId: v.id, VolumePath: n.path(v, pod), CapacityRange: wanted})
	must(c.t, err)
}

// requireEmpty checks that the site has nothing left of any volume.
func (c *cluster) requireEmpty() {
	c.t.Helper()
	if left := c.mustOperator("dir list"); strings.Contains(left, c.settings["POOL"]+"/") {
		c.t.Errorf("directories are left:\n%s", left)
	}
}

func (n *node) path(v claim, pod string) string { return filepath.Join(n.kubelet, v.name+"."+pod) }

func (n *node) stage(v claim) error {
	staging := n.path(v, "staging")
	err := os.MkdirAll(staging, 0o750)
	if err == nil {
		_, err = n.NodeStageVolume(n.t.Context(), &csi.NodeStageVolumeRequest{VolumeId: v.id, StagingTargetPath: staging, VolumeCapability: v.use})
	}
	return err
}

func (n *node) unstage(v claim) error {
	_, err := n.NodeUnstageVolume(n.t.Context(), &csi.NodeUnstageVolumeRequest{VolumeId: v.id, StagingTargetPath: n.path(v, "staging")})
	return err
}

func (n *node) publish(v claim, pod string, readOnly bool) error {
	_, err := n.NodePublishVolume(n.t.Context(), &csi.NodePublishVolumeRequest{
		VolumeId: v.id, StagingTargetPath: n.path(v, "staging"), TargetPath: n.path(v, pod), VolumeCapability: v.use, Readonly: readOnly,
	})
	return err
}

func (n *node) unpublish(v claim, pod string) error {
	_, err := n.NodeUnpublishVolume(n.t.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: v.id, TargetPath: n.path(v, pod)})
	return err
}

// startPod stages and publishes a volume for its only pod, and returns the pod's path.
func (n *node) startPod(v claim) string {
	n.t.Helper()
	must(n.t, n.stage(v))
	must(n.t, n.publish(v, "pod", false))
	return n.path(v, "pod")
}

// stopPod waits for a busy mount, as the kubelet does: a program that any test starts has copies of this process's open
// files until its exec.
func (n *node) stopPod(v claim) {
	n.t.Helper()
	var err error
	sitetest.Eventually(n.t, "nothing uses the pod's volume", func() bool {
		err = n.unpublish(v, "pod")
		return !strings.Contains(status.Convert(err).Message(), "a process uses it")
	})
	must(n.t, err)
	must(n.t, n.unstage(v))
}

// size returns the total bytes in the statistics of a pod's volume.
func (n *node) size(v claim) int64 {
	n.t.Helper()
	reply, err := n.NodeGetVolumeStats(n.t.Context(), &csi.NodeGetVolumeStatsRequest{VolumeId: v.id, VolumePath: n.path(v, "pod")})
	must(n.t, err)
	return reply.GetUsage()[0].GetTotal()
}

func contentOf(version string) (content []byte) {
	for i := range mib / sha256.Size {
		sum := sha256.Sum256(fmt.Append(nil, version, i))
		content = append(content, sum[:]...)
	}
	return content
}

// write durably writes a version of a file's or a device's first MiB.
func write(path, version string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(contentOf(version))
	return errors.Join(err, f.Sync(), f.Close())
}

func requireContent(t *testing.T, path, version string) {
	t.Helper()
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	got := make([]byte, mib)
	if _, err := f.ReadAt(got, 0); err != nil || !bytes.Equal(got, contentOf(version)) {
		t.Errorf("%s does not have the version %q (%v)", path, version, err)
	}
}

// startLoad runs the checksummed workload in a pod's folder. It ends before the node is released, which its open files
// would prevent.
func (n *node) startLoad(folder string) *fileload.Load {
	load := fileload.Start(folder)
	n.t.Cleanup(func() {
		if n.t.Failed() {
			n.killHelpers() // the writers and the unmount may wait for a gateway or an owner that does not return
		}
		load.Stop()
	})
	return load
}

// killHelpers makes the node's devices fail their requests.
func (n *node) killHelpers() {
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	devices, err := n.devices.List(ctx)
	for _, d := range devices {
		if d.State != device.Dead && d.PID > 0 {
			err = errors.Join(err, syscall.Kill(d.PID, syscall.SIGKILL))
		}
	}
	if err != nil {
		n.t.Errorf("kill the helpers of node %s: %v", n.name, err)
	}
}

func awaitProgress(t *testing.T, load *fileload.Load, after string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	if err := load.Progress(ctx); err != nil {
		t.Fatalf("after %s: %v", after, err)
	}
}

func requireRefusal(t *testing.T, err error, code codes.Code, words string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(err.Error(), words) {
		t.Fatalf("got %v, want %s with %q", err, code, words)
	}
}
