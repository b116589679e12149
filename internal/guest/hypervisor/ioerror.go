package hypervisor

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/digitalocean/go-libvirt"
)

// FailedDisk returns the target of the first disk whose error keeps the domain paused. It is empty if the domain runs,
// or was paused for another reason.
func (d *Domain) FailedDisk(ctx context.Context) (string, error) {
	return call(ctx, d.conn, func() (string, error) {
		state, code, err := d.conn.rpc.DomainGetState(d.ref, 0)
		reason := libvirt.DomainPausedReason(code) // it is unknown if libvirt has seen only that qemu stopped
		paused := libvirt.DomainState(state) == libvirt.DomainPaused
		mayBeDiskError := reason == libvirt.DomainPausedIoerror || reason == libvirt.DomainPausedUnknown
		if err != nil || !paused || !mayBeDiskError {
			return "", err
		}
		failed, _, err := d.conn.rpc.DomainGetDiskErrors(d.ref, 1, 0) // go-libvirt cannot decode a longer list
		if len(failed) == 0 {
			return "", err
		}
		return failed[0].Disk, err
	})
}

// OnDiskError calls f for each I/O error, until ctx or the connection ends. alias is that of the disk in the live XML. An error
// that has paused the guest has not reached it.
func (c *Conn) OnDiskError(ctx context.Context, f func(d *Domain, alias string, paused bool)) error {
	return c.do(ctx, func() error {
		events, err := c.rpc.SubscribeEvents(ctx, libvirt.DomainEventIDIoError, nil)
		if err != nil {
			return err
		}
		go func() {
			for event := range events {
				if e, ok := event.(*libvirt.DomainEventCallbackIOErrorMsg); ok {
					f(&Domain{c, e.Msg.Dom}, e.Msg.DevAlias, e.Msg.Action == int32(libvirt.DomainEventIoErrorPause))
				}
			}
		}()
		return nil
	})
}

// FailedRequests returns how many requests qemu has answered with an error since it started, by the alias of their disk.
// Errors that have paused the guest are among them only for a SCSI disk. Those of queued SATA requests are not, because qemu counts
// them as done.
func (d *Domain) FailedRequests(ctx context.Context) (map[string]uint64, error) {
	reply, err := d.blockStats(ctx)
	if err != nil {
		return nil, err
	}
	return failedRequestsIn(reply)
}

func failedRequestsIn(reply string) (map[string]uint64, error) {
	var parsed struct {
		Devices []struct {
			// Path is the alias, or for a virtio or USB disk a path below it.
			Path  string `json:"qdev"`
			Stats struct {
				Reads    uint64 `json:"failed_rd_operations"`
				Writes   uint64 `json:"failed_wr_operations"`
				Flushes  uint64 `json:"failed_flush_operations"`
				Discards uint64 `json:"failed_unmap_operations"`
			} `json:"stats"`
		} `json:"return"`
	}
	if json.Unmarshal([]byte(reply), &parsed) != nil || parsed.Devices == nil {
		return nil, fmt.Errorf("qemu has sent no statistics of its disks: %.200s", reply)
	}
	failed := map[string]uint64{}
	for _, d := range parsed.Devices {
		alias, _, _ := strings.Cut(strings.TrimPrefix(d.Path, "/machine/peripheral/"), "/")
		failed[alias] = d.Stats.Reads + d.Stats.Writes + d.Stats.Flushes + d.Stats.Discards
	}
	return failed, nil
}
