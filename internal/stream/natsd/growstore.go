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
	singleFolder = "single"      // in Config.Dir: the single server's store during a growth, laid out like Config.Dir
)

// growth is the stored state of a growth in progress.
type growth struct {
	Stage   stage           `json:"stage"`
	ID      string          `json:"id"`   // distinguishes it from other growths in the cluster
	Node    string          `json:"node"` // on which the streams are placed
	Streams []adoptedStream `json:"streams"`
}

func readGrowth(dir string) (growth, error) {
	var g growth
	name := filepath.Join(dir, growthFile)
	text, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		var moved bool
		if moved, err = exists(storeFolder(singleStoreDir(dir))); err == nil && !moved {
			return g, nil
		}
	}
	if err != nil {
		return g, fmt.Errorf("read how far the growth into a cluster has come: %w", err)
	}
	err = json.Unmarshal(text, &g)
	if _, known := growthSteps()[g.Stage]; err != nil || g.Stage == stageSingle || !known && g.Stage != stageRaised {
		return g, fault.New(fault.Corrupt, "%s does not say how far the growth into a cluster has come: remove it; if there is %s, that is the single node's whole store: move it to the place of %s",
			name, storeFolder(singleStoreDir(dir)), storeFolder(dir))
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
	return writeDurably(cfg, growthFile, text)
}

// move renames durably.
func move(cfg Config, from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(syncName(cfg.fsync(), filepath.Dir(to)), syncName(cfg.fsync(), filepath.Dir(from)))
}

func storeFolder(dir string) string    { return filepath.Join(dir, server.JetStreamStoreDir) }
func singleStoreDir(dir string) string { return filepath.Join(dir, singleFolder) }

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

// hasSingleStore reports whether a folder holds streams that belong to no cluster.
func hasSingleStore(dir string) (bool, error) {
	if clustered, err := Clustered(dir); clustered || err != nil {
		return false, err
	}
	names, err := storedStreams(dir)
	return len(names) > 0, err
}

// moveSingleStore moves the single server's store out of the clustered server's sight, unless that is done.
func moveSingleStore(cfg Config) error {
	moved := singleStoreDir(cfg.Dir)
	if there, err := exists(storeFolder(moved)); err != nil || there {
		return err
	}
	if err := errors.Join(os.MkdirAll(moved, 0o700), syncName(cfg.fsync(), cfg.Dir)); err != nil {
		return err
	}
	return move(cfg, storeFolder(cfg.Dir), storeFolder(moved))
}

// restoreSingleStore replaces the clustered server's store by the single server's, if that was moved away.
func restoreSingleStore(cfg Config) error {
	moved := storeFolder(singleStoreDir(cfg.Dir))
	there, err := exists(moved)
	if err != nil {
		return err
	}
	if there {
		if err := os.RemoveAll(storeFolder(cfg.Dir)); err != nil {
			return err
		}
		if err := move(cfg, moved, storeFolder(cfg.Dir)); err != nil {
			return err
		}
	}
	return removeSingleStore(cfg.Dir)
}

func removeSingleStore(dir string) error { return os.RemoveAll(singleStoreDir(dir)) }

// linkStreams replaces the streams of the clustered server, which must not run, by the single server's.
func linkStreams(cfg Config, streams []adoptedStream) error {
	for _, s := range streams {
		name := s.Config.Name
		from, to := filepath.Join(streamsFolder(singleStoreDir(cfg.Dir)), name), filepath.Join(streamsFolder(cfg.Dir), name)
		if err := os.RemoveAll(to); err != nil {
			return err
		}
		if err := linkStream(from, to, events.TakesWrites(name)); err != nil {
			return fmt.Errorf("link the files of stream %s: %w", name, err)
		}
	}
	return syncTree(streamsFolder(cfg.Dir), cfg.fsync())
}

// linkStream hard-links those files of a stream that never change in place, and copies the others. The server writes in
// place to the newest block and to its index. It only unlinks or replaces an older block of a journal. It would
// truncate a torn one, but the previous start has done that.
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
