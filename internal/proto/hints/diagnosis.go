package hints

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
)

// Diagnosis has the values that the text of an error shows, for another process of the same site.
type Diagnosis struct {
	// Kind is equal for errors that differ only in names and figures.
	Kind string `json:"kind,omitempty"`
	// Cause is set with Remedies, if they were added to another error. It is the text of that one.
	Cause    prose.Text `json:"cause,omitempty"`
	Remedies Advice     `json:"remedies,omitempty"`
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

// storedDiagnosis is a diagnosis in a fact. The fact has the error's message only as a string, so Message has its parts.
type storedDiagnosis struct {
	Diagnosis
	Message json.RawMessage `json:"message,omitempty"`
}

// Encode returns the form in which a fact stores the diagnosis of an error. It is empty for nil.
func Encode(err error) string {
	if err == nil {
		return ""
	}
	stored := storedDiagnosis{Diagnosis: *Diagnose(err)}
	if message := prose.Of(err); message.MayHaveValues() && len(message) <= storedMessageBytesMax {
		stored.Message, _ = prose.Marshal(message) // it has only strings
	}
	encoded, _ := json.Marshal(stored) // likewise
	return string(encoded)
}

// storedMessageBytesMax leaves room for the remedies in what the notifier stores of a diagnosis.
const storedMessageBytesMax = 1 << 10

// Decode returns the text and the diagnosis of a stored error, from its code, its rendered message and what [Encode] has
// returned. Releases up to 0.5.0 have stored no diagnosis, and 0.6.0 none with the message.
func Decode(code fault.Code, message, encoded string) (text prose.Text, _ *Diagnosis) {
	var stored storedDiagnosis
	err := json.Unmarshal([]byte(encoded), &stored)
	if json.Unmarshal(stored.Message, &text) != nil {
		text = prose.Read(message)
	}
	if err != nil {
		stored.Diagnosis = Diagnosis{Kind: string(code), Remedies: quotedIn(text)}
		if cause, _, found := strings.Cut(message, "; or `"); found {
			stored.Cause = prose.Read(cause)
		}
	}
	return text, &stored.Diagnosis
}

// Or returns *d. For a status that has only a text, d is nil, and the remedies are the commands of that text.
func (d *Diagnosis) Or(text prose.Text) Diagnosis {
	if d == nil {
		return Diagnosis{Remedies: quotedIn(text)}
	}
	return *d
}

// quotedIn returns a remedy for each line of commands in a text.
func quotedIn(text prose.Text) (all Advice) {
	for _, line := range text.Lines() {
		all = all.Or("", lists.Map(line, StepOf)...)
	}
	return all
}
