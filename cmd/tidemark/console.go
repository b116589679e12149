package main

import (
	"io"
	"sync"
)

// Console is where a command reads its input and prints its results and messages.
type Console struct {
	in         io.Reader
	out        io.Writer // results
	messages   io.Writer // everything else
	output     string    // of results: [FormatTable] or [FormatJSON]
	noProgress bool

	saying sync.Mutex // serializes Infof
}

// JSON reports whether results are printed as JSON.
func (c *Console) JSON() bool { return c.output == outputJSON }
