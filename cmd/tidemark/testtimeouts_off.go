//go:build !testtimeouts

package main

import "tidemark/cmd/tidemark/internal/server"

// timeouts returns the default timeouts. Only a build with the tag testtimeouts can change them. The tag affects no
// other package, so that both builds share all the rest.
func timeouts() server.Timeouts { return server.DefaultTimeouts() }
