//go:build !linux

package volume

import "errors"

func probeFileSystem(Mount) error { return errors.ErrUnsupported }

// Thaw needs Linux.
func Thaw(string) error { return errors.ErrUnsupported }

func thawUnmounted(string) (bool, error) { return false, errors.ErrUnsupported }
