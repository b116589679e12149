//go:build !linux

package driver

import "errors"

func bindMount(string, string, bool) error { return errors.ErrUnsupported }
