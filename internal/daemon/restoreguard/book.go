package restoreguard

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// book is what the file holds.
type book struct {
	Site string `json:"site"` // UUID
	// Read is the last message of POOLS that the book knows of, and Chain a digest of all up to it.
	Read   uint64      `json:"read"`
	Chain  string      `json:"chain"`
	Guests []api.Guest `json:"guests"`
	// Replaced are the keys of the site's own users that were replaced: one that is back comes from
	// a backup.
	Replaced []string `json:"replaced,omitempty"`
}

// load reads a book; one that is not there is empty.
func load(file string) (b book, err error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return b, nil
	}
	if err != nil {
		return b, err
	}
	if err := json.Unmarshal(text, &b); err != nil {
		return book{}, fault.New(fault.Corrupt, "%s cannot be read: remove it, and it is made anew", file)
	}
	return b, nil
}

// store writes the book, as a whole and durably.
func (b book) store(file string) error {
	text, err := json.MarshalIndent(b, "", "  ")
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(file), "."+filepath.Base(file)+"-*") // mode 0600
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }() // it has its own name by then
	_, err = f.Write(append(text, '\n'))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), file)
}
