package site

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/privatefile"
)

// The markers in a data folder. Each is durable before the data exists whose loss it would reveal.
const (
	homeFile     = "site.json" // the site that the folder belongs to
	copiesFolder = "replicas"
	copiesMarker = ".node.id" // in the folder of the copies, to distinguish it from an empty mount point
)

// Home is a data folder's own record of the site that it belongs to. The identity in the site's NATS, if it has one,
// takes precedence.
type Home struct {
	Site   string `json:"site"` // UUID; empty: the folder has not been part of a site
	Name   string `json:"name"`
	Number uint16 `json:"number"`
	// Copies is set if the folder of the copies has its marker.
	Copies bool `json:"copies"`
}

// storedHome is the content of homeFile. A record that an earlier release has stored may have no checksum.
type storedHome struct {
	Home
	// Checksum tells a damaged record, which may be removed, from that of another site, which must not be.
	Checksum uint32 `json:"checksum,omitempty"`
}

// stored returns the record with its checksum.
func (h Home) stored() storedHome {
	fields := fmt.Appendf(nil, "%q %q %d %t", h.Site, h.Name, h.Number, h.Copies)
	return storedHome{Home: h, Checksum: crc32.ChecksumIEEE(fields)}
}

// ReadHome returns a data folder's record of its site. It is zero for a new folder, and for one that only release 0.1.0
// has used. A damaged record is [fault.Corrupt].
func ReadHome(dir string) (Home, error) {
	h, err := readHome(dir)
	return h.Home, err
}

func readHome(dir string) (storedHome, error) {
	text, err := os.ReadFile(filepath.Join(dir, homeFile))
	if errors.Is(err, fs.ErrNotExist) {
		return storedHome{}, nil
	}
	if err != nil {
		return storedHome{}, fmt.Errorf("read which site the data folder belongs to: %w", err)
	}
	var h storedHome
	err = json.Unmarshal(text, &h)
	failsChecksum := h.Checksum != 0 && h != h.stored()
	if err != nil || h.Site == "" || failsChecksum {
		return storedHome{}, fault.New(fault.Corrupt,
			"%s does not say which site the data folder belongs to: remove it, and it is recreated", filepath.Join(dir, homeFile))
	}
	return h, nil
}

// Remember durably records in a data folder which site the folder belongs to. If copies is set, it first puts a marker
// file into the subfolder that holds the node's copies. A later start can then tell that subfolder from an empty mount
// point. An unchanged record is not rewritten.
func Remember(dir string, s Site, copies bool) error {
	known, err := readHome(dir)
	if err != nil {
		return err
	}
	h := Home{Site: s.UUID, Name: s.Name, Number: s.Number, Copies: known.Copies || copies}.stored()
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
	err = privatefile.Replace(filepath.Join(dir, homeFile), string(text)+"\n")
	// If the write only adds a missing checksum, a failure, as on a full disk, is no error.
	onlyAddsChecksum := h.Home == known.Home
	if err != nil && !onlyAddsChecksum {
		return fmt.Errorf("note which site the data folder belongs to: %w", err)
	}
	return nil
}

// RestoreCopiesMarker recreates the marker file in the subfolder of the data folder dir that holds the node's copies,
// if the marker once existed and is missing. The marker proves that the subfolder is not just an empty mount point. So
// the caller must know that the volume with the copies is mounted there.
func RestoreCopiesMarker(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, copiesFolder, copiesMarker)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if home, err := ReadHome(dir); err != nil || !home.Copies {
		return err
	}
	return markCopies(dir)
}

// markCopies creates the subfolder of the data folder dir that holds the node's copies, and writes the marker file that
// distinguishes the subfolder from an empty mount point.
func markCopies(dir string) error {
	id, err := DataID(dir)
	if err != nil {
		return err
	}
	copies := filepath.Join(dir, copiesFolder)
	if err := os.MkdirAll(copies, 0o750); err != nil {
		return err
	}
	return privatefile.Replace(filepath.Join(copies, copiesMarker), id+"\n")
}

// lostAndFound appears in the folder of the copies if that is a file system of its own.
const lostAndFound = "lost+found"

// CopiesIn returns the ids of the directories that a data folder has copies of.
func CopiesIn(dir string) ([]events.DirectoryID, error) {
	entries, err := os.ReadDir(filepath.Join(dir, copiesFolder))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("look for copies: %w", err)
	}
	var ids []events.DirectoryID
	for _, e := range entries {
		// The staging and other folders next to a copy have a dot in their names.
		if e.IsDir() && !strings.Contains(e.Name(), ".") && e.Name() != lostAndFound {
			ids = append(ids, events.DirectoryID(e.Name()))
		}
	}
	return ids, nil
}

const (
	dataIDFile     = "node.id"
	dataIDBytesMax = 64
)

// DataID returns the random id of a data folder, and creates it if there is none. Two processes on one folder have the
// same id. Two nodes with the same name and separate folders have different ids, which distinguishes them.
func DataID(dir string) (string, error) {
	name := filepath.Join(dir, dataIDFile)
	id, err := readDataID(name)
	if !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}
	id, err = NewID()
	if err == nil {
		err = privatefile.Create(name, id+"\n")
	}
	if err != nil && !errors.Is(err, fs.ErrExist) { // another process of the node may be first
		return "", fmt.Errorf("give the data folder an id: %w", err)
	}
	return readDataID(name)
}

func readDataID(name string) (string, error) {
	text, err := os.ReadFile(name)
	if err != nil {
		return "", fmt.Errorf("read the id of the data folder: %w", err)
	}
	id := strings.TrimSpace(string(text))
	if id == "" || len(id) > dataIDBytesMax || events.Token(id) != id {
		return "", fault.New(fault.Corrupt, "%s holds no id: remove it while nothing runs on this folder, and a new one is made", name)
	}
	return id, nil
}
