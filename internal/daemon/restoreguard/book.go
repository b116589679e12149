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

// guestbook is the content of the file.
type guestbook struct {
	Site string `json:"site"` // UUID
	// Read is the sequence of the last message of POOLS that the file reflects, and Chain a digest of all messages up to
	// it.
	Read   uint64      `json:"read"`
	Chain  string      `json:"chain"`
	Guests []api.Guest `json:"guests"`
	// Replaced are the former keys of the site's own users. If one of them is in use again, it came from a backup.
	Replaced []string `json:"replaced,omitempty"`
}

// load reads the file. A missing file yields an empty guestbook.
func load(file string) (b guestbook, err error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return b, nil
	}
	if err != nil {
		return b, err
	}
	if err := json.Unmarshal(text, &b); err != nil {
		return guestbook{}, fault.New(fault.Corrupt, "%s cannot be read: remove it, and it is recreated", file)
	}
	return b, nil
}

// store replaces the file atomically, after syncing its content.
func (b guestbook) store(file string) error {
	text, err := json.MarshalIndent(b, "", "  ")
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(file), "."+filepath.Base(file)+"-*") // mode 0600
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }() // after the rename there is nothing to remove
	_, err = f.Write(append(text, '\n'))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), file)
}
