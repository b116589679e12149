package site

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// What a data folder keeps in mind. Each is durable before there is anything that could be
// missed.
const (
	homeFile     = "site.json" // of which site the folder is
	copiesFolder = "replicas"
	copiesMark   = ".node.id" // in the folder of the copies: it tells that from the mount point below it
)

// Home is what a data folder knows by itself of the site that it belongs to: that there was
// one, and which. The site's NATS knows better while it knows anything.
type Home struct {
	Site   string `json:"site"` // UUID; empty: the folder has not been part of a site
	Name   string `json:"name"`
	Number uint16 `json:"number"`
	// Copies: the folder of the copies has its mark.
	Copies bool `json:"copies"`
}

// ReadHome returns what a data folder knows of its site; nothing of a new one, and of one that
// only the first release has used. A damaged note is [fault.Corrupt].
func ReadHome(dir string) (Home, error) {
	text, err := os.ReadFile(filepath.Join(dir, homeFile))
	if errors.Is(err, fs.ErrNotExist) {
		return Home{}, nil
	}
	if err != nil {
		return Home{}, fmt.Errorf("read which site the data folder belongs to: %w", err)
	}
	var h Home
	if err := json.Unmarshal(text, &h); err != nil || h.Site == "" {
		return Home{}, fault.New(fault.Corrupt, "%s does not say which site the data folder belongs to: remove it, and it is made anew", filepath.Join(dir, homeFile))
	}
	return h, nil
}

// Remember notes, durably, of which site a data folder is; copies says that it is to hold
// copies, whose folder is marked first. What is noted already is left alone.
func Remember(dir string, s Site, copies bool) error {
	known, err := ReadHome(dir)
	if err != nil {
		return err
	}
	h := Home{Site: s.UUID, Name: s.Name, Number: s.Number, Copies: known.Copies || copies}
	if h == known {
		return nil
	}
	if h.Copies && !known.Copies {
		if err := markCopies(dir); err != nil {
			return fmt.Errorf("mark the folder of the copies: %w", err)
		}
	}
	text, err := json.Marshal(h)
	if err != nil {
		return err
	}
	if err := writeWhole(dir, homeFile, append(text, '\n')); err != nil {
		return fmt.Errorf("note which site the data folder belongs to: %w", err)
	}
	return nil
}

func markCopies(dir string) error {
	id, err := DataID(dir)
	if err != nil {
		return err
	}
	copies := filepath.Join(dir, copiesFolder)
	if err := os.MkdirAll(copies, 0o750); err != nil {
		return err
	}
	return writeWhole(copies, copiesMark, []byte(id+"\n"))
}

// writeWhole makes a file hold a text, durably: it has the old or the new one at any time.
func writeWhole(dir, name string, text []byte) (err error) {
	f, err := os.CreateTemp(dir, name+".*") // 0600
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }() // it has its own name by then
	_, err = f.Write(text)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), filepath.Join(dir, name)); err != nil {
		return err
	}
	return syncDir(dir)
}

// lostAndFound is in the folder of copies where that is a file system of its own.
const lostAndFound = "lost+found"

// CopiesIn returns the ids of the directories that a data folder has copies of.
func CopiesIn(dir string) ([]events.DirectoryID, error) {
	entries, err := os.ReadDir(filepath.Join(dir, copiesFolder))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("look for copies: %w", err)
	}
	var ids []events.DirectoryID
	for _, e := range entries {
		// What is beside a copy has a dot.
		if e.IsDir() && !strings.Contains(e.Name(), ".") && e.Name() != lostAndFound {
			ids = append(ids, events.DirectoryID(e.Name()))
		}
	}
	return ids, nil
}
