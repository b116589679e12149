//go:build !testtimeouts

package server

import "tidemark/internal/daemon/program"

// ProcessTimeouts returns the defaults: nothing changes the timeouts of the program that users get.
func ProcessTimeouts() Timeouts { return Timeouts{Timeouts: program.DefaultTimeouts()} }
