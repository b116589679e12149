package jsfile

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// The server deletes a stream after some errors in opening it, and no check can rule out such an error a moment
// later. So each file of a stream has a hard link, its pin, while the server opens the streams.
// If that fails, or the process dies meanwhile, the deleted files are restored from their pins.
//
// All pins lie in one folder next to the streams, named DIGEST-PATH: a digest of the stream's name, which may be as
// long as a file's, and the escaped path within the stream. The folder is renamed instead of removed, so that it still
// has its blocks when the disk is full.
const (
	pinnedFolder   = "pinned"   // the pins are valid
	unpinnedFolder = "unpinned" // they are being made or removed
)

func pinFolders(dir string) (pinned, unpinned string) {
	parent := filepath.Dir(StreamsFolder(dir))
	return filepath.Join(parent, pinnedFolder), filepath.Join(parent, unpinnedFolder)
}

func pinPrefix(stream string) string {
	sum := sha256.Sum256([]byte(stream))
	return hex.EncodeToString(sum[:8])
}

// Protect calls open, in which the NATS server opens its streams, and guards the streams' files meanwhile. The server
// deletes a stream after some errors in opening it. So Protect first gives each file a second hard link,
// called a pin, and restores the deleted files from the pins after a failure. open returns whether JetStream runs, and
// the first failure to open a stream.
func (s Store) Protect(open func() (running bool, failure error)) error {
	if err := s.restorePins(); err != nil {
		return refuseStore(err)
	}
	pinErr := pin(s.Dir)
	if pinErr != nil {
		if err := mayOpenUnpinned(s.Dir, pinErr); err != nil {
			return errors.Join(refuseStore(err), unpin(s.Dir))
		}
		s.Log.Warn("the streams are opened without hard links that protect them from deletion", "error", pinErr)
	}

	running, failure := open()
	if failure == nil {
		if err := unpin(s.Dir); err != nil {
			return err
		}
		if running {
			_, unpinned := pinFolders(s.Dir)
			// A new store has no folder for pins yet. Create it now, because the disk may be full at the next start.
			_ = os.MkdirAll(unpinned, 0o700)
		}
		return nil
	}

	if err := s.restorePins(); err != nil {
		return fault.New(fault.NotReady, "%w; the next start puts back what NATS has deleted, which fails now: %w",
			failure, vfs.ExplainFileLimit(err))
	}
	if pinErr != nil {
		return fault.New(fault.NotReady, "%w; NATS may have deleted it, because it could not be protected: %w", failure, pinErr)
	}
	return refuseStore(failure)
}

// mayOpenUnpinned decides whether the server may start although the hard links that protect its streams from deletion
// could not be made. cause is the error of making them. It returns nil if such links are not possible here, or if the
// disk is full but a file can still be created. Any other cause would make the server fail too, and is returned.
func mayOpenUnpinned(dir string, cause error) error {
	for _, harmless := range []error{errors.ErrUnsupported, syscall.EPERM, syscall.EXDEV, syscall.ENAMETOOLONG} {
		if errors.Is(cause, harmless) {
			return nil
		}
	}
	if noSpace(cause) {
		// On tmpfs each hard link counts as an inode, so the links that were made may have left none for the server.
		return tryCreate(StreamsFolder(dir))
	}
	return cause
}

// pin gives each file of every stream a hard link in a separate folder, so that the file can be restored if the server
// deletes it during its start. After an error, the links that were made are still valid.
func pin(dir string) error {
	streams, err := StoredStreams(dir)
	if err != nil || len(streams) == 0 {
		return err
	}
	pinned, unpinned := pinFolders(dir)
	if err := os.MkdirAll(unpinned, 0o700); err != nil {
		return err
	}
	if err := removePins(unpinned); err != nil {
		return err
	}

	var failure error // the first; the other streams are still pinned
	for _, stream := range streams {
		err := pinStream(StreamFolder(dir, stream), filepath.Join(unpinned, pinPrefix(stream)))
		if failure == nil {
			failure = err
		}
	}
	// The rename makes the pins valid.
	return errors.Join(failure, vfs.OS().SyncDir(unpinned), os.Rename(unpinned, pinned), vfs.OS().SyncDir(filepath.Dir(pinned)))
}

// pinStream hard-links each file in a stream's folder to a path that consists of prefix and the file's escaped path
// within the stream.
func pinStream(folder, prefix string) error {
	return fs.WalkDir(os.DirFS(folder), ".", withoutPurged(func(path string, entry fs.DirEntry) error {
		if entry.IsDir() {
			return nil
		}
		return os.Link(filepath.Join(folder, path), prefix+"-"+url.PathEscape(path))
	}))
}

// unpin removes the hard links that protected the streams' files during the server's start. It first invalidates them
// durably, by renaming their folder. From now on the server may delete files on purpose, and a later start must not
// restore those.
func unpin(dir string) error {
	pinned, unpinned := pinFolders(dir)
	err := os.Rename(pinned, unpinned)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = errors.Join(vfs.OS().SyncDir(filepath.Dir(pinned)), removePins(unpinned))
	}
	if err != nil {
		return fmt.Errorf("remove the links that protect the streams during a start: %w", err)
	}
	return nil
}

func removePins(folder string) error {
	pins, err := os.ReadDir(folder)
	for _, p := range pins {
		if err := os.Remove(filepath.Join(folder, p.Name())); err != nil {
			return err
		}
	}
	return err
}

// RestoreDeleted puts back the files that the server deleted during a start that did not succeed.
func (s Store) RestoreDeleted() error { return refuseStore(s.restorePins()) }

// restorePins puts back the stream files that the server has deleted during a failed start. It restores them from their
// pins, the hard links that were made before that start, and then removes the pins. Without pins it does nothing.
func (s Store) restorePins() error {
	pinned, _ := pinFolders(s.Dir)
	pins, err := os.ReadDir(pinned)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	streams, err := pinnedStreams(pinned, pins)
	if err != nil {
		return err
	}

	restored := 0
	for _, p := range pins {
		prefix, escaped, _ := strings.Cut(p.Name(), "-")
		path, err := url.PathUnescape(escaped)
		if err != nil || streams[prefix] == "" || !filepath.IsLocal(path) {
			continue
		}
		file := filepath.Join(StreamsFolder(s.Dir), streams[prefix], path)
		if err = os.MkdirAll(filepath.Dir(file), 0o700); err == nil {
			err = os.Link(filepath.Join(pinned, p.Name()), file)
		}
		if err == nil {
			restored++
		} else if !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("put back a file that NATS deleted: %w", err)
		}
	}

	if restored > 0 {
		s.Log.Warn("files that NATS deleted during a failed start were put back", "files", restored)
		if err := s.SyncTree(filepath.Dir(pinned)); err != nil {
			return err
		}
	}
	return unpin(s.Dir)
}

// pinnedStreams maps the prefix in the names of pins (the hard links that protect a stream's files during a start) to
// the name of the stream. The prefix is only a digest, so the name is read from the stream's pinned configuration file.
// A stream with a damaged configuration is left out. That is safe, because the server does not open such a stream, and
// so does not delete it.
func pinnedStreams(folder string, pins []fs.DirEntry) (map[string]string, error) {
	streams := map[string]string{}
	for _, p := range pins {
		if _, path, _ := strings.Cut(p.Name(), "-"); path != configFile {
			continue
		}
		text, err := os.ReadFile(filepath.Join(folder, p.Name()))
		if err != nil {
			return nil, err
		}
		var config struct {
			Name string `json:"name"`
		}
		if json.Unmarshal(text, &config) == nil {
			streams[pinPrefix(config.Name)] = config.Name
		}
	}
	return streams, nil
}
