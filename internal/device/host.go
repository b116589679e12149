package device

import (
	"context"
	"errors"
	"log/slog"
	"net"
)

// The defaults of a [Host].
const (
	GatewayDefault = "/run/tidemark-gateway/nbd"
	StateDefault   = "/run/tidemark-devices"
	LinksDefault   = "/dev/tidemark"
)

// Host is the [Mapper] that starts helpers itself. They outlive the calling process, but not its container or systemd
// unit. It needs root. Empty fields take their defaults.
type Host struct {
	Gateway string // the gateway's unix socket
	State   string // the folder of the devices' records; it must not outlast a reboot
	Links   string // the folder of the devices' links
	Driver  Driver // empty: NBD if the kernel has it, else FUSE
	// Helper is the command line of a helper, a program that calls RunHelper. The default is this program's `map helper`.
	Helper []string
	Log    *slog.Logger // for warnings; nil discards them
}

// Map implements [Mapper].
func (Host) Map(context.Context, Request) (Device, error) { return Device{}, errors.ErrUnsupported }

// Unmap implements [Mapper].
func (Host) Unmap(context.Context, string) error { return errors.ErrUnsupported }

// List implements [Mapper].
func (Host) List(context.Context) ([]Device, error) { return nil, errors.ErrUnsupported }

// Serve answers the requests of [Remote] with m, until ctx ends.
func Serve(context.Context, net.Listener, Mapper) error { return errors.ErrUnsupported }

// Remote is the [Mapper] that asks `tidemark map serve`. It connects for each call, and fails with not_ready while
// nothing listens.
type Remote struct{ Socket string }

// Map implements [Mapper].
func (Remote) Map(context.Context, Request) (Device, error) { return Device{}, errors.ErrUnsupported }

// Unmap implements [Mapper].
func (Remote) Unmap(context.Context, string) error { return errors.ErrUnsupported }

// List implements [Mapper].
func (Remote) List(context.Context) ([]Device, error) { return nil, errors.ErrUnsupported }
