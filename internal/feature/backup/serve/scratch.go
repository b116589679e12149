package serve

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"path/filepath"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/record"
	"tidemark/internal/base/vfs"
	"tidemark/internal/feature/backup/repo"
)

const (
	pinFile       = "pin.json"
	pinFormat     = 1
	fetchedFolder = "fetched"
)

// pin has all that it takes to serve a backup, even after its head was removed.
type pin struct {
	Format     int         `json:"format"`
	Repository string      `json:"repository"` // its fingerprint
	ChunkBytes uint64      `json:"chunk_bytes"`
	Backup     repo.Backup `json:"backup"`
	// Selectors are the texts after @ that have meant this backup. They go on doing so, because guests are defined by them.
	Selectors []string `json:"selectors"`
}

// scratch is a scratch folder that this process has locked.
type scratch struct {
	fs     vfs.FS
	folder string
	lock   io.Closer
}

func openScratch(fsys vfs.FS, folder string) (*scratch, error) {
	if err := fsys.MkdirAll(folder); err != nil {
		return nil, err
	}
	if err := fsys.SyncDir(filepath.Dir(filepath.Clean(folder))); err != nil && !errors.Is(err, fs.ErrPermission) {
		return nil, err
	}
	lock, err := fsys.Lock(filepath.Join(folder, "lock"))
	if errors.Is(err, vfs.ErrLocked) {
		err = fault.New(fault.Busy, "another process uses the scratch folder %s", folder)
	}
	return &scratch{fs: fsys, folder: folder, lock: lock}, err
}

// fileName returns a hash of a name, for use as a file name. So a name from a repository cannot point outside the
// scratch folder.
func fileName(name string) string {
	sum := sha256.Sum256([]byte(name))
	return hex.EncodeToString(sum[:16])
}

func (s *scratch) folderOf(directory string) string {
	return filepath.Join(s.folder, fileName(directory))
}

// pins reads the pin of each directory in the scratch folder. A pin is the file that says which backup the directory's
// saved writes belong to.
func (s *scratch) pins() (all []pin, _ error) {
	names, err := s.fs.ReadDir(s.folder)
	for _, name := range names {
		if _, notHex := hex.DecodeString(name); notHex != nil || len(name) != len(fileName("")) {
			continue // it is not the folder of a directory
		}
		file := filepath.Join(s.folder, name, pinFile)
		text, err := vfs.ReadWhole(s.fs, file)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}

		var p pin
		readable := json.Unmarshal(text, &p) == nil && p.Format == pinFormat
		if !readable || p.ChunkBytes == 0 || fileName(p.Backup.Directory) != name {
			return nil, fault.New(fault.Corrupt, "%s is damaged, or of a later release", file)
		}
		all = append(all, p)
	}
	return all, err
}

// store durably writes a pin, the file that says which backup a directory's saved writes belong to. It first syncs the
// folders, so that after a crash the pin never exists without the files for those writes.
func (s *scratch) store(p pin) error {
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	folder := s.folderOf(p.Backup.Directory)
	if err := errors.Join(s.fs.SyncDir(folder), s.fs.SyncDir(s.folder)); err != nil {
		return err
	}
	return vfs.WriteWhole(s.fs, filepath.Join(folder, pinFile), text)
}

func (s *scratch) fetched(name string) string {
	return filepath.Join(s.folder, fetchedFolder, fileName(name))
}

func (s *scratch) has(name string) bool {
	found, _ := s.fs.Exists(s.fetched(name)) // after an error the caller stores the object, which reports the cause
	return found
}

// put stores the copy of an object, with a checksum that also covers its name.
func (s *scratch) put(name string, content []byte) error {
	if err := s.fs.MkdirAll(filepath.Dir(s.fetched(name))); err != nil {
		return err
	}
	clipped := content[:len(content):len(content)] // so that appending does not write into the caller's array
	stored := record.AppendTrailer(clipped, 0, record.Checksum(0, []byte(name)))
	return vfs.WriteWhole(s.fs, s.fetched(name), stored)
}

// get returns the scratch folder's copy of a repository object. It reports false if the copy is missing or fails its
// checksum, and deletes a copy that fails.
func (s *scratch) get(name string) ([]byte, bool) {
	stored, err := vfs.ReadWhole(s.fs, s.fetched(name))
	if err != nil {
		return nil, false
	}
	n := len(stored) - crc32.Size
	if n >= 0 && record.HasTrailer(stored, uint64(n), record.Checksum(0, []byte(name))) {
		return stored[:n], true
	}
	_ = s.fs.Remove(s.fetched(name)) // so that the next start fetches it again
	return nil, false
}
