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
	outputTable = "table"
	outputJSON  = "json"
)

// Show prints a result as JSON, or as the table that fill writes.
func (c *Console) show(result any, fill func(t *table)) error {
	var text bytes.Buffer
	if c.JSON() {
		enc := json.NewEncoder(&text)
		enc.SetEscapeHTML(false)
		enc.SetIndent("", "  ")
		if err := enc.Encode(result); err != nil {
			return fmt.Errorf("encode the result: %w", err)
		}
	} else {
		t := newTable(&text, terminalWidth(c.out))
		fill(t)
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if _, err := c.out.Write(text.Bytes()); err != nil {
		return fmt.Errorf("print the result: %w", err)
	}
	return nil
}

// ShowRemoved prints that something was removed.
func (c *Console) showRemoved(name string) error { return c.showDone("removed", name) }

// ShowDone prints what was done to something. what is a past participle in snake case.
func (c *Console) showDone(what, name string) error {
	return c.show(map[string]string{what: name}, func(t *table) { t.row(strings.ReplaceAll(what, "_", " ") + " " + name) })
}

// Infof prints a message for the user, unless the format is JSON. It is safe for concurrent use.
func (c *Console) say(format string, args ...any) {
	if !c.JSON() {
		c.saying.Lock()
		defer c.saying.Unlock()
		_, _ = fmt.Fprintf(c.messages, format+"\n", args...) // messages are best effort
	}
}

// List replaces a nil slice with an empty one, so that JSON shows [] instead of null.
func list[T any](all []T) []T {
	if all == nil {
		return []T{}
	}
	return all
}

// report prints an error as one line, in JSON if that was requested.
func (c *cli) report(err error, args []string) {
	message := oneLine(err.Error())
	if errors.Is(err, context.Canceled) {
		message = "interrupted"
	}
	if fault.CodeOf(err) != fault.Usage { // a usage error is about syntax, not about a site
		message = hints.SaidTo(c.natsURL, message)
	}
	if c.JSON() || wantsJSON(args) {
		line, _ := json.Marshal(map[string]any{ // strings always encode
			"error": map[string]string{"code": string(fault.CodeOf(err)), "message": message},
		})
		_, _ = fmt.Fprintf(c.messages, "%s\n", line)
		return
	}
	_, _ = fmt.Fprintf(c.messages, "tidemark: %s\n", message)
}

// hasJSONFlag searches for -o json in a command line that may have been parsed only in part.
func wantsJSON(args []string) bool {
	for i, arg := range args {
		switch arg {
		case "-ojson", "-o=json", "--output=json":
			return true
		case "-o", "--output":
			if i+1 < len(args) && args[i+1] == outputJSON {
				return true
			}
		}
	}
	return false
}

// OneLine collapses all white space, including newlines, into single spaces.
func oneLine(s string) string { return strings.Join(strings.Fields(s), " ") }
