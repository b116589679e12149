package prose

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Texter is a value or an error whose text may quote commands.
type Texter interface{ Text() Text }

// Of returns the text of a value, as [fmt.Sprint] would print it. An error keeps the commands of the errors that it wraps.
func Of(value any) Text {
	if t := quoting(value); t != "" {
		return t
	}
	return Plain(fmt.Sprint(value))
}

// quoting returns the text of a value if that has any command, and else "".
func quoting(value any) (t Text) {
	switch v := value.(type) {
	case Text:
		t = v
	case error:
		t = quotingError(v)
	case Texter:
		t = v.Text()
	}
	if !strings.Contains(string(t), mark) {
		return ""
	}
	return t
}

func anyQuoting(values []any) bool {
	return slices.ContainsFunc(values, func(value any) bool { return quoting(value) != "" })
}

func quotingError(err error) Text {
	// A type that embeds a Texter may have words of its own.
	if e, ok := err.(Texter); ok && e.Text().String() == err.Error() {
		return e.Text()
	}
	var causes []error
	switch e := err.(type) { //nolint:errorlint // each layer is looked at by itself
	case interface{ Unwrap() error }:
		causes = []error{e.Unwrap()}
	case interface{ Unwrap() []error }:
		causes = e.Unwrap()
	}

	// Package fmt keeps only the result of a format. It contains the messages of the causes, in their order.
	var t Text
	rest := err.Error()
	for _, cause := range causes {
		if inner := quoting(cause); inner != "" {
			if before, after, found := strings.Cut(rest, inner.String()); found {
				t += Plain(before) + inner
				rest = after
			}
		}
	}
	return t + Plain(rest)
}

// Sprintf is [fmt.Sprintf] for a text. It keeps the commands of each argument that a bare %s, %v or %w prints.
func Sprintf(format string, args ...any) Text {
	if !anyQuoting(args) {
		return Plain(fmt.Errorf(format, args...).Error()) // Sprintf would not take %w
	}
	texts := slices.Clone(args)
	for i, arg := range args {
		switch arg.(type) {
		case int: // it may be a width
		case error:
			texts[i] = errorArgument{argument{arg}}
		default:
			texts[i] = argument{arg}
		}
	}
	return Text(fmt.Errorf(format, texts...).Error())
}

// argument prints a value in the encoding of a [Text].
type argument struct{ value any }

func (a argument) Format(f fmt.State, verb rune) {
	format := fmt.FormatString(f, verb)
	t := quoting(a.value)
	if t == "" || (format != "%s" && format != "%v") { // fmt passes %w as %v
		t = Plain(fmt.Sprintf(format, a.value))
	}
	_, _ = f.Write([]byte(t)) // into memory
}

// errorArgument is an argument that %w accepts.
type errorArgument struct{ argument } //nolint:errname // it never leaves Sprintf

func (a errorArgument) Error() string { return fmt.Sprint(a.value) }

// Errorf is [fmt.Errorf] for an error whose format has a command among its arguments.
func Errorf(format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	if !anyQuoting(args) {
		return err
	}
	return &textError{err, Sprintf(format, args...)}
}

type textError struct {
	error
	text Text
}

func (e *textError) Text() Text { return e.text }

// Unwrap returns the format's cause, or an error that has all of its causes.
func (e *textError) Unwrap() error {
	if _, several := e.error.(interface{ Unwrap() []error }); several {
		return e.error
	}
	return errors.Unwrap(e.error)
}
