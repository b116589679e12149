package volume

import (
	"context"
	"strings"
	"testing"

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
	h, v := Host{Devices: &lossyMapper{}}, found{Volume: Volume{ID: "docker/volumes/db/disk"}}
	if path, err := h.attach(t.Context(), v, false); err == nil {
		t.Errorf("it attaches the failed device %q", path)
	}
	path, err := h.attach(t.Context(), v, false)
	if err == nil || !strings.Contains(err.Error(), "client clear docker/volumes/db/disk") {
		t.Errorf("it attaches %q (%v)", path, err)
	}
}
