package api

import (
	"strings"

	"tidemark/internal/proto/hints"
)

// SetError sets Error and its diagnosis.
func (s *Status) SetError(err error) {
	s.Error = err.Error()
	s.Diagnosis = hints.Diagnose(err)
}

// SetError sets Error and its diagnosis.
func (s *Schedule) SetError(err error) {
	s.Error = err.Error()
	s.Diagnosis = hints.Diagnose(err)
}

// SetError sets Error and its diagnosis.
func (b *LastBackup) SetError(err error) {
	b.Error = err.Error()
	b.Diagnosis = hints.Diagnose(err)
}

// ShortError returns Error for a sentence that has named the directory already.
func (d Directory) ShortError() string { return strings.TrimPrefix(d.Error, "directory "+d.Name+": ") }
