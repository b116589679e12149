package hints

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
)

// Diagnosis has the values that the text of an error shows, for another process of the same site.
type Diagnosis struct {
	// Kind is equal for errors that differ only in names and figures.
	Kind string `json:"kind,omitempty"`
	// Cause is set with Remedies, if they were added to another error. It is the text of that one.
	Cause    prose.Text `json:"cause,omitempty"`
	Remedies Advice     `json:"remedies,omitempty"`
	// Message is the error's whole text. Only a stored diagnosis has it, because the fact around that has only a string.
	Message prose.Text `json:"message,omitempty"`
}

// advisedError is an error whose text quotes its remedies.
type advisedError struct {
	error
	remedies Advice
}

func (e *advisedError) Unwrap() error { return e.error }

// Errorf is [prose.Errorf] for an error that a status may show. Each [Step] or [Line] in args becomes one of its remedies.
func Errorf(format string, args ...any) error {
	e := &advisedError{error: prose.Errorf(format, args...)}
	for _, arg := range args {
		switch arg := arg.(type) {
		case Step:
			e.remedies = e.remedies.Or("", arg)
		case Line:
			e.remedies = e.remedies.Or("", arg...)
		}
	}
	return e
}

// Fault is [Errorf] with a code, as for [fault.New].
func Fault(code fault.Code, format string, args ...any) error {
	return fault.New(code, "%w", Errorf(format, args...))
}

// Diagnose extracts an error's kind, cause and remedies, so that they can be sent to another process along with its
// text. It returns nil for nil. An error from another site arrives only as text, and so has no remedies.
func Diagnose(err error) *Diagnosis {
	if err == nil {
		return nil
	}
	d := &Diagnosis{Kind: string(fault.CodeOf(err))}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		d.Kind += fmt.Sprintf("/%d", errno)
	}
	// Collect the remedies of all wrapped errors, the innermost first.
	for advised := new(advisedError); errors.As(err, &advised); err = advised.error {
		d.Remedies = append(append(Advice{}, advised.remedies...), d.Remedies...)
		if cause := errors.Unwrap(advised.error); cause != nil {
			d.Cause = prose.Of(cause)
		}
	}
	return d
}

// HasErrno reports whether the error came from the system's error errno. d may be nil.
func (d *Diagnosis) HasErrno(errno syscall.Errno) bool {
	return d != nil && strings.HasSuffix(d.Kind, fmt.Sprintf("/%d", errno))
}

// Encode returns the form in which a fact stores the diagnosis of an error. It is empty for nil.
func Encode(err error) string {
	d := Diagnose(err)
	if d == nil {
		return ""
	}
	if message := prose.Of(err); strings.Contains(message.String(), "tidemark") {
		d.Message = message
	}
	encoded, _ := prose.Marshal(d) // it has only strings
	return string(encoded)
}

// Decode returns the text and the diagnosis of a stored error, from its code, its rendered message and what [Encode] has
// returned. Releases up to 0.5.0 have stored no diagnosis, and 0.6.0 none with the message.
func Decode(code fault.Code, message, encoded string) (prose.Text, *Diagnosis) {
	var d Diagnosis
	if json.Unmarshal([]byte(encoded), &d) != nil {
		d = quotedIn(prose.Read(message))
		d.Kind = string(code)
	}
	text := d.Message
	if text == "" {
		text = prose.Read(message)
	}
	d.Message = ""
	return text, &d
}

// Or returns *d. For a status that has only a text, d is nil, and the remedies are the commands of that text.
func (d *Diagnosis) Or(text prose.Text) Diagnosis {
	if d == nil {
		return quotedIn(text)
	}
	return *d
}

func quotedIn(text prose.Text) (d Diagnosis) {
	for _, c := range text.Commands() {
		d.Remedies = d.Remedies.Or("", StepOf(c))
	}
	return d
}
