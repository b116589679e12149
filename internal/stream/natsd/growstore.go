package natsd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

const (
	growthFile   = "growth.json" // in Config.Dir
	singleFolder = "single"      // in Config.Dir: the store that was set aside, laid out as Config.Dir is
)

// growth is what is stored of a growth under way.
type growth struct {
	Stage   stage     `json:"stage"`
	ID      string    `json:"id"`   // by which the cluster tells it from another
	Node    string    `json:"node"` // on which the streams are placed
	Streams []adoptee `json:"streams"`
}

func readGrowth(dir string) (growth, error) {
	var g growth
	name := filepath.Join(dir, growthFile)
	text, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		var aside bool
		if aside, err = exists(storeFolder(asideStore(dir))); err == nil && !aside {
			return g, nil
		}
	}
	if err != nil {
		return g, fmt.Errorf("read how far the growth into a cluster has come: %w", err)
	}
	err = json.Unmarshal(text, &g)
	if _, known := growthSteps()[g.Stage]; err != nil || g.Stage == stageSingle || !known && g.Stage != stageRaised {
		return g, fault.New(fault.Corrupt, "%s does not say how far the growth into a cluster has come: remove it; if there is %s, that is the single node's whole store: move it to the place of %s",
			name, storeFolder(asideStore(dir)), storeFolder(dir))
	}
	return g, nil
}

// write stores the growth durably: a crash leaves the old or the new one.
func (g growth) write(cfg Config) error {
	if g.Stage == stageSingle {
		return errors.Join(os.RemoveAll(filepath.Join(cfg.Dir, growthFile)), syncName(cfg.fsync(), cfg.Dir))
	}
	text, err := json.Marshal(g)
	if err != nil {
		return err
	}
	return keepFile(cfg, growthFile, text)
}

// move renames durably.
func move(cfg Config, from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(syncName(cfg.fsync(), filepath.Dir(to)), syncName(cfg.fsync(), filepath.Dir(from)))
}

func storeFolder(dir string) string { return filepath.Join(dir, server.JetStreamStoreDir) }
func asideStore(dir string) string  { return filepath.Join(dir, singleFolder) }

// storedStreams returns the streams that a folder holds, without the probe and those that are being deleted.
func storedStreams(dir string) ([]string, error) {
	entries, err := os.ReadDir(streamsFolder(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var names []string
	for _, e := range entries {
		if e.IsDir() && e.Name() != probeStream && !strings.HasPrefix(e.Name(), ".") {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// singleStore reports whether a folder holds streams that no cluster knows.
func singleStore(dir string) (bool, error) {
	if clustered, err := Clustered(dir); clustered || err != nil {
		return false, err
	}
	names, err := storedStreams(dir)
	return len(names) > 0, err
}

// setAside moves the single server's store out of the clustered one's sight, unless it is there.
func setAside(cfg Config) error {
	aside := asideStore(cfg.Dir)
	if there, err := exists(storeFolder(aside)); err != nil || there {
		return err
	}
	if err := errors.Join(os.MkdirAll(aside, 0o700), syncName(cfg.fsync(), cfg.Dir)); err != nil {
		return err
	}
	return move(cfg, storeFolder(cfg.Dir), storeFolder(aside))
}

// bringBack puts the store that was set aside, if one was, in the place of the clustered server's.
func bringBack(cfg Config) error {
	aside := storeFolder(asideStore(cfg.Dir))
	there, err := exists(aside)
	if err != nil {
		return err
	}
	if there {
		if err := os.RemoveAll(storeFolder(cfg.Dir)); err != nil {
			return err
		}
		if err := move(cfg, aside, storeFolder(cfg.Dir)); err != nil {
			return err
		}
	}
	return dropAside(cfg.Dir)
}

func dropAside(dir string) error { return os.RemoveAll(asideStore(dir)) }

// linkStreams makes the streams of the clustered server, which must not run, those that were set aside.
func linkStreams(cfg Config, streams []adoptee) error {
	for _, s := range streams {
		name := s.Config.Name
		from, to := filepath.Join(streamsFolder(asideStore(cfg.Dir)), name), filepath.Join(streamsFolder(cfg.Dir), name)
		if err := os.RemoveAll(to); err != nil {
			return err
		}
		if err := linkStream(from, to, events.TakesWrites(name)); err != nil {
			return fmt.Errorf("link the files of stream %s: %w", name, err)
		}
	}
	return syncTree(streamsFolder(cfg.Dir), cfg.fsync())
}

// linkStream gives a stream's files a second name where that is a snapshot, and copies the others.
// The server writes in place to the newest block and to its summary. An older block of a journal it
// only unlinks, or replaces by a new file; it would cut one that is torn, which the start before has done.
func linkStream(from, to string, journal bool) error {
	source := blockFiles{dir: filepath.Join(from, "msgs")}
	blocks, err := source.list()
	if err != nil {
		return err
	}
	slices.Sort(blocks)
	closed := map[string]bool{}
	for _, n := range blocks[:max(len(blocks)-1, 0)] {
		closed[source.path(n)] = journal
	}
	return filepath.WalkDir(from, func(name string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		target := to + strings.TrimPrefix(name, from)
		if e.IsDir() {
			return os.MkdirAll(target, 0o700)
		}
		if closed[name] && os.Link(name, target) == nil { // not every file system has links
			return nil
		}
		return copyFile(name, target)
	})
}

func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }() // only read
	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	return errors.Join(err, target.Close())
}
