//go:build !testtimeouts

package main

import "tidemark/internal/daemon/program"

// processTimeouts returns the defaults: nothing changes the timeouts of the program that users get.
func processTimeouts() timeouts { return timeouts{Timeouts: program.DefaultTimeouts()} }
