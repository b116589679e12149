package guest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/device"
	"tidemark/internal/proto/deviceproto"
)

// SeparateGateway keeps the gateway at a socket out of its site's process, for a guest to which a restart of the gateway
// gives I/O errors. Otherwise a restart of the site would do so too. The guest must not have connected yet. The result
// reports whether the gateway is set up to run there.
func SeparateGateway(ctx context.Context, socket, domain string) (bool, error) {
	return separateGateway(ctx, device.Ask, socket, domain)
}

func separateGateway(ctx context.Context, ask askFunc, socket, domain string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, briefTimeout)
	defer cancel()
	for {
		_, err := ask(ctx, socket, deviceproto.Request{Verb: deviceproto.Separate, Guest: domain})
		unreachable := errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
		if !unreachable && fault.CodeOf(err) != fault.NotReady { // any other server refuses
			return err == nil, nil
		}
		if unreachable || !wait.Sleep(ctx, dialInterval) {
			return false, fmt.Errorf("keep the gateway in its own process: %w", err)
		}
	}
}
