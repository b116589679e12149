// Package term handles the input and output of a command: results as tables or JSON, messages, progress, prompts,
// and files that may be standard input.
package term

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"

	"tidemark/cmd/tidemark/internal/columns"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/textfile"
	"tidemark/internal/daemon/telemetry"
)

// Console is where a command reads its input and prints its results and messages.
type Console struct {
	In         io.Reader
	Out        io.Writer // results
	Messages   io.Writer // everything else
	Format     string    // of results: [FormatTable] or [FormatJSON]
	NoProgress bool
	// Redirect, if set, renders the texts of results and messages, and completes their commands so that they can be pasted.
	Redirect func(prose.Text) string
	// Record, if set, takes the result, notes and warnings, which are then not printed.
	Record *Record

	mu sync.Mutex // serializes messages
}

// JSON reports whether results are printed as JSON.
func (c *Console) JSON() bool { return c.Format == FormatJSON }

// The values of --output.
const (
	FormatTable = "table"
	FormatJSON  = "json"
)

// Render returns the text of a value, with its commands completed.
func (c *Console) Render(value any) string {
	if c.Redirect == nil {
		return prose.Of(value).String()
	}
	return c.Redirect(prose.Of(value))
}

// Show prints a result as JSON, or as the table that fill writes. If c.Record is set, it stores the result there instead.
func (c *Console) Show(result any, fill func(t *Table)) error {
	if c.Record != nil {
		c.Record.Result = result
		c.Record.Rows = c.Cells(fill)
		return nil
	}

	var text bytes.Buffer
	if c.JSON() {
		texts := prose.EncodeTexts(func(t prose.Text) any { return c.Render(t) })
		encoded, err := jsonv2.Marshal(result, texts, jsontext.EscapeForHTML(false))
		if err != nil {
			return fmt.Errorf("encode the result: %w", err)
		}
		_ = json.Indent(&text, append(encoded, '\n'), "", "  ") // it is valid
	} else {
		t := NewTable(&text, terminalWidth(c.Out))
		t.render = c.Render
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

// ShowSummary prints a result as JSON, or as a summary of one line.
func (c *Console) ShowSummary(result, summary any) error {
	return c.Show(result, func(t *Table) { t.Row(summary) })
}

// ShowRemoved prints that something was removed.
func (c *Console) ShowRemoved(name string) error { return c.ShowDone("removed", name) }

// ShowDone prints what was done to something. what is a past participle in snake case.
func (c *Console) ShowDone(what, name string) error {
	return c.Show(map[string]string{what: name}, func(t *Table) { t.Row(strings.ReplaceAll(what, "_", " ") + " " + name) })
}

// Infof prints a message for the user, unless the format is JSON. If c.Record is set, it stores the message there
// instead. It is safe for concurrent use.
func (c *Console) Infof(format string, args ...any) {
	if c.Record != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.Record.Notes = append(c.Record.Notes, prose.Sprintf(format, args...))
	} else if !c.JSON() {
		c.Print(c.Render(prose.Sprintf(format, args...)))
	}
}

// InfoAbout is [Console.Infof] after the name of a directory. A record gets no name, because its reader adds that.
func (c *Console) InfoAbout(directory fmt.Stringer, format string, args ...any) {
	if c.Record != nil {
		c.Infof(format, args...)
		return
	}
	c.Infof("%s: %s", directory, prose.Sprintf(format, args...))
}

// Warn prints each warning on a line, even if the format is JSON, so that scripts do not miss warnings. If c.Record is
// set, it stores the warnings there instead.
func (c *Console) Warn[T prose.String](warnings ...T) {
	for _, warning := range warnings {
		if c.Record == nil {
			c.Print("warning: " + c.Render(warning))
			continue
		}
		c.mu.Lock()
		c.Record.Warnings = append(c.Record.Warnings, prose.Of(warning))
		c.mu.Unlock()
	}
}

// Warnf is [Console.Warn] for one formatted warning.
func (c *Console) Warnf(format string, args ...any) { c.Warn(prose.Sprintf(format, args...)) }

// Print prints a message in any format, wrapped if it goes to a terminal. It is safe for concurrent use.
func (c *Console) Print(message string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, _ = fmt.Fprintln(c.Messages, wrapMessage(columns.Printable(message), terminalWidth(c.Messages))) // messages are best effort
}

// PrintHelp prints a help text, wrapped if it goes to a terminal.
func (c *Console) PrintHelp(text string) {
	_, _ = io.WriteString(c.Out, wrapHelp(text, terminalWidth(c.Out))) // best effort, as in cobra
}

// List replaces a nil slice with an empty one, so that JSON shows [] instead of null.
func List[T any](all []T) []T {
	if all == nil {
		return []T{}
	}
	return all
}

// OneLine collapses all white space, including newlines, into single spaces.
func OneLine[T prose.String](s T) T { return T(strings.Join(strings.Fields(string(s)), " ")) }

// Logger returns a logger that writes text to a terminal, and JSON otherwise.
func (c *Console) Logger(level slog.Level) *slog.Logger {
	format := telemetry.LogJSON
	if onTerminal(c.Messages) {
		format = telemetry.LogText
	}
	return telemetry.NewLogger(c.Messages, format, level)
}

// ReadText reads a text file of at most limit bytes. "-" is standard input.
func (c *Console) ReadText(name string, limit int64) (string, error) {
	if name != "-" {
		text, err := textfile.File(name, limit)
		if err != nil {
			return "", fault.New(fault.Usage, "%w", err)
		}
		return text, nil
	}
	text, err := textfile.Read(c.In, limit)
	if err != nil {
		return "", fault.New(fault.Usage, "%s: %w", nameOfInput(name), err)
	}
	return text, nil
}

// ReadWord reads a file that contains one word, such as a token. Its errors do not include the word.
func (c *Console) ReadWord(name string, limit int64) (string, error) {
	text, err := c.ReadText(name, limit)
	if err != nil {
		return "", err
	}
	word, err := textfile.Word(text)
	if err != nil {
		return "", fault.New(fault.Usage, "%s: %w", nameOfInput(name), err)
	}
	return word, nil
}

func nameOfInput(name string) string {
	if name == "-" {
		return "standard input"
	}
	return name
}

// ReadBytes reads a binary file of at most limit bytes. "-" is standard input.
func (c *Console) ReadBytes(name string, limit int64) ([]byte, error) {
	if name == "-" {
		return fileio.ReadLimited(c.In, limit)
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, fault.New(fault.Usage, "%w", err)
	}
	defer func() { _ = f.Close() }() // read-only
	return fileio.ReadLimited(f, limit)
}
