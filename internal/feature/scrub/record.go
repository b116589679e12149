package scrub

import (
	"encoding/json"
	"errors"
	"io/fs"
	"path/filepath"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// recordName is the file in a copy's folder that has its [record], as JSON.
const recordName = "scrub"

// record is what a copy stores.
type record struct {
	History history `json:"history"`
	Pass    pass    `json:"pass,omitzero"`
	// SourceRepaired is the newest result of [Scrubber.FollowSources]. Outdated is set from then until a job begins.
	SourceRepaired events.Instant `json:"source_repaired,omitzero"`
	Outdated       bool           `json:"outdated,omitempty"`
	Retries        int            `json:"retries,omitempty"` // of that job
}

// pass is a copy's progress in one round.
type pass struct {
	Round events.Instant `json:"round"`
	// Checked is the object up to which all are checked.
	Checked  store.Cursor     `json:"checked"`
	Bad      uint64           `json:"bad,omitempty"`  // blocks in those
	Read     bool             `json:"read,omitempty"` // all objects are checked, and the comparison is left
	Compared compare.Result   `json:"compared,omitzero"`
	Done     bool             `json:"done,omitempty"`
	Found    api.ScrubbedCopy `json:"found"`
}

// errNoRecord means that a copy has no usable record.
var errNoRecord = errors.New("no record of scrubs")

func readRecord(fsys vfs.FS, folder string) (r record, err error) {
	data, err := vfs.ReadWhole(fsys, filepath.Join(folder, recordName))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return record{}, errNoRecord
	case err != nil:
		return record{}, err
	case json.Unmarshal(data, &r) != nil || r.History.Scrubbed == 0:
		return record{}, errNoRecord
	}
	return r, nil
}

func writeRecord(fsys vfs.FS, folder string, r record) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return vfs.WriteWhole(fsys, filepath.Join(folder, recordName), data)
}
