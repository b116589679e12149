//go:build !testtimeouts

package server

import "tidemark/internal/daemon/program"

// ProcessTimeouts returns the default timeouts. Only a build with the tag testtimeouts can change them.
func ProcessTimeouts() Timeouts { return Timeouts{Timeouts: program.DefaultTimeouts()} }
