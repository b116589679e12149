package main

import (
	"io"
	"sync"
)

// Console is where a command reads its input and prints its results and messages.
type Console struct {
	In         io.Reader
	Out        io.Writer // results
	Messages   io.Writer // everything else
	Format     string    // of results: [FormatTable] or [FormatJSON]
	NoProgress bool

	mu sync.Mutex // serializes Infof
}

// JSON reports whether results are printed as JSON.
func (c *Console) JSON() bool { return c.Format == FormatJSON }
