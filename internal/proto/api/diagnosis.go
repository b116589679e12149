package api

import (
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
)

// SetError sets Error and its diagnosis.
func (s *Status) SetError(err error) {
	s.Error = prose.Of(err)
	s.Diagnosis = hints.Diagnose(err)
}

// SetError sets Error and its diagnosis.
func (s *Schedule) SetError(err error) {
	s.Error = prose.Of(err)
	s.Diagnosis = hints.Diagnose(err)
}

// SetError sets Error and its diagnosis.
func (b *LastBackup) SetError(err error) {
	b.Error = prose.Of(err)
	b.Diagnosis = hints.Diagnose(err)
}

// ShortError returns Error for a sentence that has named the directory already.
func (d Directory) ShortError() prose.Text { return d.Error.Without(d.Name) }
