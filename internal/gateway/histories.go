package gateway

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// histories maps the id of each history of one directory name to the client's last state in it. A recreated directory
// has a new history. Unlike the front log, this record is synced and outlasts the link.
type histories map[string]history

type history struct {
	api.ClientStanding
	// Written has the positions written by links that have ended. No log can replay those writes.
	Written positions `json:"written,omitempty"`
}

// historiesFile is named by a hash, because a directory's name can be longer than a file's.
func (c *clientEnv) historiesFile(name events.DirectoryName) string {
	return filepath.Join(c.data, "histories", fmt.Sprintf("%x.json", sha256.Sum256([]byte(name.String()))))
}

func (c *clientEnv) forgetCommand(name events.DirectoryName) string {
	return hints.Command("gateway", "forget", name.String(), "--data", c.data)
}

// served reads the file each time, so that [Forget] takes effect in a running gateway.
func (c *clientEnv) served(name events.DirectoryName) (histories, error) {
	all, file := histories{}, c.historiesFile(name)
	text, err := vfs.ReadWhole(c.fs, file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return all, nil
	case err == nil && (json.Unmarshal(text, &all) != nil || all == nil):
		return nil, fault.New(fault.Corrupt, "%s is damaged: make sure that %s is primary at one site only, then remove the file", file, name)
	}
	return all, err
}

// rememberEnd stores a link's last positions, before its log is deleted.
func (l *link) rememberEnd() error {
	return l.remember(l.state.Directory, l.state.ClientStanding, func(written positions) error {
		for image, last := range l.state.Written {
			written[image] = max(written[image], last)
		}
		return nil
	})
}

// remember stores a state durably. update may change the written positions.
func (c *clientEnv) remember(name events.DirectoryName, s api.ClientStanding, update func(positions) error) error {
	all, err := c.served(name)
	if err != nil {
		return err
	}
	before, file := all[s.History], c.historiesFile(name)
	written := positions{}
	maps.Copy(written, before.Written)
	if err := update(written); err != nil || before.Seen == s.Seen && maps.Equal(written, before.Written) {
		return err
	}
	all[s.History] = history{api.ClientStanding{History: s.History, Promotion: s.Promotion, Reign: s.Reign, Seen: s.Seen}, written}
	if before.History == "" {
		err = errors.Join(c.fs.MkdirAll(filepath.Dir(file)), c.fs.SyncDir(c.data))
	}
	if err == nil {
		err = vfs.WriteWhole(c.fs, file, asJSON(all)(nil))
	}
	if err != nil {
		return fmt.Errorf("record the primary of %s: %w", name, err)
	}
	return nil
}

// Forget allows the client with a data folder to serve any history of a directory again. An existing front log belongs
// to the forgotten history and is moved away, which requires the client to be stopped.
func Forget(data string, name events.DirectoryName, log *slog.Logger) error {
	c := &clientEnv{fs: vfs.OS(), data: data, logger: log}
	if _, err := os.Stat(filepath.Join(data, lockFile)); errors.Is(err, fs.ErrNotExist) {
		return fault.New(fault.NotFound, "%s is not the data folder of a gateway", data)
	}
	lock, lockErr := c.fs.Lock(filepath.Join(data, lockFile))
	if lockErr == nil {
		defer func() { _ = lock.Close() }() // nothing was written to it
	} else if !errors.Is(lockErr, vfs.ErrLocked) {
		return lockErr
	}
	dir, err := c.logOf(name)
	switch {
	case err != nil:
		return err
	case dir != "" && lockErr != nil:
		return fault.New(fault.Busy, "the gateway has %s open, or writes to deliver to it: stop the gateway first", name)
	case dir != "":
		if err := c.moveAway(dir, errors.New("its history is forgotten")); err != nil {
			return err
		}
	}
	switch err := os.Remove(c.historiesFile(name)); {
	case !errors.Is(err, fs.ErrNotExist):
		return err
	case dir == "":
		return fault.New(fault.NotFound, "the gateway in %s has no record of %s", data, name)
	}
	return nil
}

// logOf returns the folder of a directory's front log, or "" if it has none.
func (c *clientEnv) logOf(name events.DirectoryName) (string, error) {
	links, err := c.fs.ReadDir(filepath.Join(c.data, linksFolder))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	for _, link := range links {
		dir := filepath.Join(c.data, linksFolder, link)
		switch kept, _, err := readLog(c.fs, dir); {
		case errors.Is(err, errNoLog):
		case err != nil:
			return "", err
		case kept.State.Directory == name:
			return dir, nil
		}
	}
	return "", err
}
