package hints

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"tidemark/internal/base/fault"
)

// Diagnosis has the values that the text of an error shows, for another process of the same site.
type Diagnosis struct {
	// Kind is equal for errors that differ only in names and figures.
	Kind string `json:"kind,omitempty"`
	// Cause is set with Remedies, if they were added to another error. It is the text of that one.
	Cause    string `json:"cause,omitempty"`
	Remedies Advice `json:"remedies,omitempty"`
}

// advisedError is an error whose text quotes its remedies.
type advisedError struct {
	error
	remedies Advice
}

func (e *advisedError) Unwrap() error { return e.error }

// Errorf is [fmt.Errorf] for an error that a status may show. Each [Step] or [Line] in args becomes one of its remedies.
func Errorf(format string, args ...any) error {
	e := &advisedError{error: fmt.Errorf(format, args...)}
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
			d.Cause = cause.Error()
		}
	}
	return d
}

// HasErrno reports whether the error came from the system's error errno. d may be nil.
func (d *Diagnosis) HasErrno(errno syscall.Errno) bool {
	return d != nil && strings.HasSuffix(d.Kind, fmt.Sprintf("/%d", errno))
}

// Encode returns the form in which a fact stores a diagnosis. It is empty for nil.
func (d *Diagnosis) Encode() string {
	if d == nil {
		return ""
	}
	encoded, _ := json.Marshal(d) // it has only strings
	return string(encoded)
}

// DecodeDiagnosis reverses [Diagnosis.Encode].
func DecodeDiagnosis(encoded string) (d *Diagnosis) {
	if json.Unmarshal([]byte(encoded), &d) != nil {
		return nil
	}
	return d
}
