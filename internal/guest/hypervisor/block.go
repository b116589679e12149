package hypervisor

import (
	"context"
	"fmt"
	"strings"

	"github.com/digitalocean/go-libvirt"
)

// DiskSize has the sizes of a disk, in bytes.
type DiskSize struct {
	Capacity  uint64 // what the guest sees
	Allocated uint64 // what its top file takes at the host, or zero if that is unknown
}

// DiskSize returns the sizes of the disk with a target such as vda. libvirt cannot measure the network disks of a
// stopped domain.
func (d *Domain) DiskSize(ctx context.Context, target string) (DiskSize, error) {
	return call(ctx, d.conn, func() (DiskSize, error) {
		allocated, capacity, _, err := d.conn.rpc.DomainGetBlockInfo(d.ref, target, 0)
		return DiskSize{Capacity: capacity, Allocated: allocated}, err
	})
}

// BlockCopy describes the copy of a disk, with its backing chain.
type BlockCopy struct {
	To        string // a <disk> element
	Exists    bool   // otherwise libvirt creates the file, and refuses one that has content
	Bandwidth uint64 // bytes per second; zero: no limit
}

// StartCopy starts a job that copies a disk, and then follows the guest's writes. The job outlasts the connection and
// libvirtd, but not qemu.
func (d *Domain) StartCopy(ctx context.Context, target string, c BlockCopy) error {
	flags := libvirt.DomainBlockCopyTransientJob
	if c.Exists {
		flags |= libvirt.DomainBlockCopyReuseExt
	}
	params := []libvirt.TypedParam{{Field: libvirt.DomainBlockCopyBandwidth, Value: *libvirt.NewTypedParamValueUllong(c.Bandwidth)}}
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainBlockCopy(d.ref, target, c.To, params, flags) })
}

// BlockJob is the progress of a disk's job. Total grows when the guest writes.
type BlockJob struct {
	Exists      bool
	Done, Total uint64
}

// BlockJob returns a disk's job.
func (d *Domain) BlockJob(ctx context.Context, target string) (BlockJob, error) {
	return call(ctx, d.conn, func() (BlockJob, error) {
		found, _, _, done, total, err := d.conn.rpc.DomainGetBlockJobInfo(d.ref, target, 0)
		return BlockJob{Exists: found != 0, Done: done, Total: total}, err
	})
}

// SetJobBandwidth limits a disk's job to some bytes per second. Zero lifts the limit.
func (d *Domain) SetJobBandwidth(ctx context.Context, target string, bandwidth uint64) error {
	return d.conn.do(ctx, func() error {
		return d.conn.rpc.DomainBlockJobSetSpeed(d.ref, target, bandwidth, libvirt.DomainBlockJobSpeedBandwidthBytes)
	})
}

// AbortJob ends a disk's job, and waits for that.
func (d *Domain) AbortJob(ctx context.Context, target string) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainBlockJobAbort(d.ref, target, 0) })
}

// Pivot completes a copy that is ready, and makes it the guest's disk.
func (d *Domain) Pivot(ctx context.Context, target string) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainBlockJobAbort(d.ref, target, libvirt.DomainBlockJobAbortPivot) })
}

// blockStats returns qemu's own statistics of its disks, as JSON. They have details that libvirt's statistics lack. As
// a side effect, libvirt logs the domain as tainted by a custom monitor command.
func (d *Domain) blockStats(ctx context.Context) (string, error) {
	return call(ctx, d.conn, func() (string, error) {
		return d.conn.rpc.QEMUDomainMonitorCommand(d.ref, `{"execute":"query-blockstats"}`, 0)
	})
}

// UsesSource reports whether a device of qemu uses the <source> with this index.
func (d *Domain) UsesSource(ctx context.Context, index uint) (bool, error) {
	reply, err := d.blockStats(ctx)
	if err == nil && !strings.Contains(reply, `"node-name":"libvirt-`) {
		err = fmt.Errorf("qemu names none of its disks: %.200s", reply)
	}
	nodePrefix := fmt.Sprintf(`"node-name":"libvirt-%d-`, index)
	return strings.Contains(reply, nodePrefix), err
}

// Snapshots counts libvirt's own snapshots of the domain.
func (d *Domain) Snapshots(ctx context.Context) (int, error) {
	return call(ctx, d.conn, func() (int, error) {
		all, _, err := d.conn.rpc.DomainListAllSnapshots(d.ref, 1, 0)
		return len(all), err
	})
}

// Checkpoints counts the checkpoints of libvirt's incremental backups.
func (d *Domain) Checkpoints(ctx context.Context) (int, error) {
	return call(ctx, d.conn, func() (int, error) {
		all, _, err := d.conn.rpc.DomainListAllCheckpoints(d.ref, 1, 0)
		return len(all), err
	})
}

// Free returns the free bytes of a folder's file system, or [fs.ErrNotExist].
func (f Files) Free(ctx context.Context, folder string) (uint64, error) {
	return inPool(ctx, f.conn, folder, 0, func(pool libvirt.StoragePool) (uint64, error) {
		_, _, _, available, err := f.conn.rpc.StoragePoolGetInfo(pool)
		return available, err
	})
}

// AttachDisk adds a <disk> to the running domain, to its definition, or to both at once.
func (d *Domain) AttachDisk(ctx context.Context, xml string, running, defined bool) error {
	var where libvirt.DomainModificationImpact
	if running {
		where |= libvirt.DomainAffectLive
	}
	if defined {
		where |= libvirt.DomainAffectConfig
	}
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainAttachDeviceFlags(d.ref, xml, uint32(where)) })
}

// ResizeDisk tells a running guest that a disk has so many bytes now.
func (d *Domain) ResizeDisk(ctx context.Context, target string, size uint64) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainBlockResize(d.ref, target, size, libvirt.DomainBlockResizeBytes) })
}
