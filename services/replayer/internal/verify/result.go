package verify

import (
	"encoding/json"
	"path/filepath"
	"time"

	"tidemark/internal/base/vfs"
)

// resultName is the file in a copy's folder that has the last [Result] as JSON, while differences remain. Without it, a
// restart would end their condition. A resync replaces the folder.
const resultName = "differences"

// Result summarizes a verification.
type Result struct {
	At         time.Time `json:"at"`
	Mismatches uint64    `json:"mismatches"` // that were not repaired
	Bytes      uint64    `json:"bytes"`      // in those mismatches

	stored bool // the file has it
}

// loadResult reads the result of the last verification from a copy's folder. It returns nil if there is no such file,
// or if the file cannot be read.
func loadResult(fsys vfs.FS, folder string) (r *Result) {
	text, err := vfs.ReadWhole(fsys, filepath.Join(folder, resultName))
	if err != nil || json.Unmarshal(text, &r) != nil || r == nil {
		return nil
	}
	r.stored = true
	return r
}

// isOfReplacedCopy reports whether the result is obsolete because a resync has replaced the verified copy. The sign is
// that the result was saved in the copy's folder, and that file is gone.
func (r Result) isOfReplacedCopy(fsys vfs.FS, folder string) bool {
	if !r.stored {
		return false
	}
	exists, err := fsys.Exists(filepath.Join(folder, resultName))
	return err == nil && !exists
}

// save writes the result to the folder if differences remain, and otherwise removes the file.
func (r Result) save(fsys vfs.FS, folder string) error {
	name := filepath.Join(folder, resultName)
	if r.Mismatches == 0 {
		return fsys.RemoveAll(name)
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return vfs.WriteWhole(fsys, name, text)
}
