package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/status/hints"
)

// The values of --output.
const (
	FormatTable = "table"
	FormatJSON  = "json"
)

// Show prints a result as JSON, or as the table that fill writes.
func (c *Console) Show(result any, fill func(t *Table)) error {
	var text bytes.Buffer
	if c.JSON() {
		enc := json.NewEncoder(&text)
		enc.SetEscapeHTML(false)
		enc.SetIndent("", "  ")
		if err := enc.Encode(result); err != nil {
			return fmt.Errorf("encode the result: %w", err)
		}
	} else {
		t := NewTable(&text, terminalWidth(c.Out))
		fill(t)
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if _, err := c.Out.Write(text.Bytes()); err != nil {
		return fmt.Errorf("print the result: %w", err)
	}
	return nil
}

// ShowRemoved prints that something was removed.
func (c *Console) ShowRemoved(name string) error { return c.ShowDone("removed", name) }

// ShowDone prints what was done to something. what is a past participle in snake case.
func (c *Console) ShowDone(what, name string) error {
	return c.Show(map[string]string{what: name}, func(t *Table) { t.Row(strings.ReplaceAll(what, "_", " ") + " " + name) })
}

// Infof prints a message for the user, unless the format is JSON. It is safe for concurrent use.
func (c *Console) Infof(format string, args ...any) {
	if !c.JSON() {
		c.mu.Lock()
		defer c.mu.Unlock()
		_, _ = fmt.Fprintf(c.Messages, format+"\n", args...) // messages are best effort
	}
}

// List replaces a nil slice with an empty one, so that JSON shows [] instead of null.
func List[T any](all []T) []T {
	if all == nil {
		return []T{}
	}
	return all
}

// report prints an error as one line, in JSON if that was requested.
func (c *cli) report(err error, args []string) {
	message := OneLine(err.Error())
	if errors.Is(err, context.Canceled) {
		message = "interrupted"
	}
	if fault.CodeOf(err) != fault.Usage { // a usage error is about syntax, not about a site
		message = hints.SaidTo(c.natsURL, message)
	}
	if c.JSON() || hasJSONFlag(args) {
		line, _ := json.Marshal(map[string]any{ // strings always encode
			"error": map[string]string{"code": string(fault.CodeOf(err)), "message": message},
		})
		_, _ = fmt.Fprintf(c.Messages, "%s\n", line)
		return
	}
	_, _ = fmt.Fprintf(c.Messages, "tidemark: %s\n", message)
}

// hasJSONFlag searches for -o json in a command line that may have been parsed only in part.
func hasJSONFlag(args []string) bool {
	for i, arg := range args {
		switch arg {
		case "-ojson", "-o=json", "--output=json":
			return true
		case "-o", "--output":
			if i+1 < len(args) && args[i+1] == FormatJSON {
				return true
			}
		}
	}
	return false
}

// OneLine collapses all white space, including newlines, into single spaces.
func OneLine(s string) string { return strings.Join(strings.Fields(s), " ") }
