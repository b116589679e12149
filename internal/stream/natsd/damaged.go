package natsd

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"tidemark/internal/base/vfs"
)

// damagedFolder is in Config.Dir. It has a folder for each stream or Raft log with saved copies of damaged blocks.
const damagedFolder = "damaged"

// badBlock is a block of which the server will keep only the start.
type badBlock struct {
	stream string
	number uint64
	valid  int  // the length of that start
	torn   bool // a crash explains it, so it raises no alarm
}

// save makes a durable copy of the block. The copy is named after its content, so repeated starts make only one.
func (b badBlock) save(cfg Config, content []byte) error {
	folder := filepath.Join(cfg.Dir, damagedFolder)
	if b.torn {
		folder = filepath.Join(cfg.Dir, tornFolder)
	}
	sum := sha256.Sum256(content)
	file := filepath.Join(folder, b.stream, fmt.Sprintf("%d-%x.blk", b.number, sum[:4]))
	if kept, err := exists(file); kept || err != nil {
		return err
	}
	err := os.MkdirAll(filepath.Dir(file), 0o700)
	if err == nil {
		err = vfs.WriteWhole(vfs.OS(), file, content)
	}
	if err == nil {
		err = errors.Join(vfs.OS().SyncDir(folder), vfs.OS().SyncDir(cfg.Dir))
	} else {
		_, _ = os.Remove(file+".new"), os.Remove(filepath.Dir(file)) // gives the space back; a folder with other copies stays
	}
	switch {
	case b.torn && noSpace(err): // a full disk tears writes, and must not keep the site down
		cfg.Log.Warn("a NATS block ends in an incomplete write, and there is no room for a copy", "stream", b.stream, "block", b.number, "offset", b.valid)
	case err != nil:
		return fmt.Errorf("block %d of %s is invalid from byte %d on, and cannot be copied aside: %w", b.number, b.stream, b.valid, err)
	case b.torn:
		cfg.Log.Warn("a NATS block ends in an incomplete write, and was copied aside", "stream", b.stream, "offset", b.valid, "file", file)
	default:
		cfg.Log.Error("a NATS block is damaged, and was copied aside", "stream", b.stream, "offset", b.valid, "file", file)
	}
	return nil
}

// damagedCopies returns the folders with copies of damaged blocks, until an operator removes them.
func damagedCopies(dir string) (folders []string) {
	streams, _ := os.ReadDir(filepath.Join(dir, damagedFolder)) // as a rule there is no such folder
	for _, stream := range streams {
		folder := filepath.Join(dir, damagedFolder, stream.Name())
		if blocks, _ := os.ReadDir(folder); len(blocks) > 0 {
			folders = append(folders, folder)
		}
	}
	return folders
}
