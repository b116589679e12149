//go:build !linux

package device

import (
	"context"
	"time"

	"tidemark/internal/base/fault"
)

var errNotLinux = fault.New(fault.Usage, "block devices need Linux")

// Map implements [Mapper].
func (Host) Map(context.Context, Request) (Device, error) { return Device{}, errNotLinux }

// Unmap implements [Mapper].
func (Host) Unmap(context.Context, string) error { return errNotLinux }

// List implements [Mapper].
func (Host) List(context.Context) ([]Device, error) { return nil, errNotLinux }

// ShutDown fails.
func (Host) ShutDown(context.Context, time.Duration) error { return errNotLinux }

// RunHelper fails.
func RunHelper() int { return 1 }
