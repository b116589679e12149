package move

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"

	"tidemark/internal/device"
	"tidemark/internal/guest"
)

// devicesUnit keeps the devices' helpers. One that a command starts itself would end with the user's login session.
const devicesUnit = "tidemark-devices.service"

// mapDevice maps an image for a guest. It first starts the systemd unit devicesUnit, if this host has that unit and the
// unit serves the given gateway.
func mapDevice(ctx context.Context, gateway, image string) error {
	_, err := os.Stat("/run/systemd/system")
	mayUseUnit := err == nil && gateway == device.GatewayDefault // systemd runs, and the unit serves only that gateway
	if mayUseUnit && exec.CommandContext(ctx, "systemctl", "cat", devicesUnit).Run() == nil {
		if said, err := exec.CommandContext(ctx, "systemctl", "start", devicesUnit).CombinedOutput(); err != nil {
			return fmt.Errorf("start %s (%w): %s", devicesUnit, err, bytes.TrimSpace(said))
		}
	}
	_, err = guest.Mapper(gateway).Map(ctx, device.Request{Image: image})
	return err
}
