//go:build !linux

package ioflusher

import "errors"

// Set fails: only Linux has the mark.
func Set() error { return errors.ErrUnsupported }
