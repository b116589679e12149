package volume

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/device"
)

// lossyMapper makes devices that return errors because their image has a loss. It ends that as [device.Host] does.
type lossyMapper struct {
	device.Mapper
	mapped  *device.Request
	refuses bool
}

func (m *lossyMapper) Map(_ context.Context, req device.Request) (device.Device, error) {
	if m.refuses {
		return device.Device{}, fault.New(fault.VersionMismatch, "run `tidemark client clear %s`", req.Image)
	}
	m.mapped = &req
	return device.Device{Path: "/dev/none", State: device.Failed}, nil
}

func (m *lossyMapper) List(context.Context) ([]device.Device, error) { return nil, nil }

func (m *lossyMapper) Unmap(context.Context, string) error {
	m.refuses = m.mapped.Unattended
	return nil
}

func TestReplacingADeviceKeepsItsLoss(t *testing.T) {
	h, v := Host{Devices: &lossyMapper{}}, found{ID: "docker/volumes/db/disk"}
	if path, err := h.attach(t.Context(), v, false); err == nil {
		t.Errorf("it attaches the failed device %q", path)
	}
	path, err := h.attach(t.Context(), v, false)
	if err == nil || !strings.Contains(err.Error(), "client clear docker/volumes/db/disk") {
		t.Errorf("it attaches %q (%v)", path, err)
	}
}

// pausedMapper has a device whose gateway returns at a time.
type pausedMapper struct {
	device.Mapper
	until time.Time
}

func (m pausedMapper) List(context.Context) ([]device.Device, error) {
	d := device.Device{Image: "docker/volumes/db/disk", State: device.Connected}
	if time.Now().Before(m.until) {
		d.State = device.Waiting
	}
	return []device.Device{d}, nil
}

func TestPausedDeviceIsNotProbed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for pause, want := range map[time.Duration]fault.Code{time.Second: "", time.Hour: fault.NotReady} {
			h := Host{Devices: pausedMapper{until: time.Now().Add(pause)}}
			d, err := h.awaitDevice(t.Context(), found{ID: "docker/volumes/db/disk"}, 0)
			if fault.CodeOf(err) != want || err == nil && d.State != device.Connected {
				t.Errorf("in a pause of %v it returns a device that is %s (%v)", pause, d.State, err)
			}
		}
	})
}
