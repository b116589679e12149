package volume

import (
	"errors"
	"testing"

	"tidemark/internal/device"
)

func TestWhichDevicesAreStale(t *testing.T) {
	var v found
	v.image.UUID = "own"
	for d, want := range map[device.Device]bool{
		{UUID: "own", Path: "/dev/nbd0", State: device.Connected}:   false,
		{UUID: "own", Path: "/dev/nbd0", State: device.Failed}:      true,
		{UUID: "other", Path: "/dev/nbd0", State: device.Connected}: true,
		{Path: "/dev/nbd0", State: device.Connected}:                true,
		{State: device.Waiting}:                                     false,
		{State: device.Dead}:                                        true,
	} {
		if err := v.checkDevice(d); errors.Is(err, ErrStale) != want {
			t.Errorf("%+v: %v", d, err)
		}
	}
}
