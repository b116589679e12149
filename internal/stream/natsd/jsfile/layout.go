package jsfile

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"tidemark/internal/base/vfs"
)

// The accounts, each of which has a folder in the store.
const (
	Account       = "TIDEMARK" // of all of Tidemark's streams and users
	SystemAccount = "SYS"
)

// ProbeStream tests the server at each start, and holds nothing of the site.
const ProbeStream = "TIDEMARK_PROBE"

// The folder of a stream or Raft log has these.
const (
	configFile      = "meta.inf"
	configSumFile   = "meta.sum"
	stagedSuffix    = ".new" // of a new configuration, until its checksum is written
	consumersFolder = "obs"
	blocksFolder    = "msgs" // with 1.blk, 2.blk, … and the index
	blockSuffix     = ".blk"
	indexFile       = "index.db"
)

// Store is the files of one server. Its methods, except those that sync, require that JetStream does not run.
type Store struct {
	Dir    string // the folder that the server is given
	Log    *slog.Logger
	Fsync  func(*os.File) error // syncs an open file or folder
	Decode StateDecoder         // is needed to check a store that has Raft logs
}

// StoreFolder has all that a server keeps in dir.
func StoreFolder(dir string) string { return filepath.Join(dir, "jetstream") }

// StreamsFolder has a folder for each stream.
func StreamsFolder(dir string) string { return filepath.Join(StoreFolder(dir), Account, "streams") }

// StreamFolder has all files of a stream.
func StreamFolder(dir, stream string) string { return filepath.Join(StreamsFolder(dir), stream) }

// RaftFolder has a folder for each Raft group.
func RaftFolder(dir string) string { return filepath.Join(StoreFolder(dir), SystemAccount, "_js_") }

// GroupFolder has the log of a Raft group.
func GroupFolder(dir, group string) string { return filepath.Join(RaftFolder(dir), group) }

// StoredStreams returns the names of the streams that a folder holds. It leaves out [ProbeStream], and the streams that
// are being deleted, whose folders begin with a dot.
func StoredStreams(dir string) ([]string, error) {
	entries, err := os.ReadDir(StreamsFolder(dir))
	if vfs.IgnoreMissing(err) != nil {
		return nil, err
	}
	var names []string
	for _, e := range entries {
		if e.IsDir() && e.Name() != ProbeStream && !strings.HasPrefix(e.Name(), ".") {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// purgedFolder has the former blocks of a purged stream or Raft log. The server removes it in the background, and does
// not wait for that when it stops.
const purgedFolder = "__msgs__"

// withoutPurged adapts visit for a walk of a NATS store that skips the folders of purged block files. The server
// deletes those in the background, so they may vanish during the walk.
func withoutPurged(visit func(name string, e fs.DirEntry) error) fs.WalkDirFunc {
	return func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.IsDir() && e.Name() == purgedFolder:
			return fs.SkipDir
		}
		return visit(name, e)
	}
}

// SyncTree syncs a folder and all below it.
func (s Store) SyncTree(dir string) error {
	return filepath.WalkDir(dir, withoutPurged(func(name string, _ fs.DirEntry) error { return s.Sync(name) }))
}

// Sync syncs files or folders, in order.
func (s Store) Sync(names ...string) error { return syncNames(s.Fsync, names...) }

func syncNames(fsync func(*os.File) error, names ...string) error {
	for _, name := range names {
		file, err := os.Open(name)
		if err != nil {
			return fmt.Errorf("open to sync: %w", err)
		}
		if err := errors.Join(fsync(file), file.Close()); err != nil {
			return err
		}
	}
	return nil
}

// blockFolder has the blocks of a stream or Raft log.
type blockFolder struct{ dir string }

func blocksOf(folder string) blockFolder { return blockFolder{filepath.Join(folder, blocksFolder)} }

func (b blockFolder) path(n uint64) string {
	return filepath.Join(b.dir, strconv.FormatUint(n, 10)+blockSuffix)
}

// list returns the numbers of the blocks, oldest first.
func (b blockFolder) list() ([]uint64, error) {
	entries, err := os.ReadDir(b.dir)
	if err != nil {
		return nil, fmt.Errorf("list blocks of a stream: %w", err)
	}
	var blocks []uint64
	for _, e := range entries {
		name, isBlock := strings.CutSuffix(e.Name(), blockSuffix)
		if !isBlock {
			continue
		}
		if n, err := strconv.ParseUint(name, 10, 64); err == nil {
			blocks = append(blocks, n)
		}
	}
	slices.Sort(blocks)
	return blocks, nil
}

// eachBlock calls visit with the path and the content of each block file of a stream or Raft log, oldest first. valid
// is the number of bytes of valid records at the start of the file.
func eachBlock(folder string, visit func(file string, block []byte, valid int) error) error {
	files := blocksOf(folder)
	numbers, err := files.list()
	for _, n := range numbers {
		block, err := os.ReadFile(files.path(n))
		if err != nil {
			return err
		}
		if err := visit(files.path(n), block, validBytes(filepath.Base(folder), n, block)); err != nil {
			return err
		}
	}
	return err
}
