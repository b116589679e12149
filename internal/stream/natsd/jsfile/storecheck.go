package jsfile

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// Check runs before the server sees its store, because the server destroys what it cannot use:
//
//   - After some errors in opening a stream it deletes the whole stream. See also [Store.Protect].
//   - It cuts a block off at the first invalid record, and a Raft log at the first entry that it cannot read.
//   - It forgets its vote if it cannot read it, and skips a stream whose configuration it cannot read.
//
// So Check refuses the store after a system error, and saves copies of the blocks with invalid records. It also moves
// away the blocks that a power cut has brought back (leftovers.go), and removes an index that counts a failed write. It
// reads only what a start reads anyway: of a journal that was closed cleanly, that is the last block.
func (s Store) Check() error { return (&storeCheck{Store: s}).run() }

// run restores the files that the server deleted during a failed start, checks every file of the store, and checks that
// files can be created there. An error means that the server must not be started.
func (c *storeCheck) run() error {
	err := c.restorePins()
	if err == nil {
		c.raftLogs, err = RaftLogs(c.Dir)
	}
	if err == nil {
		err = c.checkPath(StoreFolder(c.Dir))
	}
	if err == nil {
		err = tryCreate(StreamsFolder(c.Dir))
	}
	return refuseStore(err)
}

// refuseStore turns a system error in the NATS store into the error that refuses a start, with a hint for the operator.
// It returns nil for nil.
func refuseStore(err error) error {
	hint := ""
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrPermission):
		hint = fmt.Sprintf("; if another user has run this site, give its data folder back with chown -R %d", os.Geteuid())
	case errors.Is(err, syscall.EIO):
		hint = "; if the disk cannot be repaired, replace the file by what `dd conv=noerror,sync` can read of it"
	case noSpace(err):
		hint = "; free some space or inodes on that disk"
	}
	return fault.New(fault.NotReady, "the NATS store cannot be used, and was left unchanged: %w%s", vfs.ExplainFileLimit(err), hint)
}

func noSpace(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// tryCreate creates and removes an empty file, as the server does to test each stream's folder. That needs an inode,
// but no space.
func tryCreate(dir string) error {
	f, err := os.Create(filepath.Join(dir, ".writable")) // the server removes leftovers whose names begin with a dot
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// storeCheck is one pass over a store.
type storeCheck struct {
	Store
	thorough bool               // also reads the blocks that the server's start skips
	onBlock  func(checkedBlock) // is called with each block of a stream that was read, in order; it may be nil
	raftLogs map[string]string  // the folder of each stream's Raft log
	buffer   bytes.Buffer
}

// checkPath checks that the NATS server will be able to read and write a file, or a folder and all below it. It follows
// symbolic links, as the server does. In a folder of block files it also verifies the records.
func (c *storeCheck) checkPath(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		// A missing file is no error, but a symbolic link without a target is.
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	if info.Mode().IsRegular() {
		if filepath.Ext(path) == blockSuffix {
			// Only the end of a block file is read here. checkBlocks reads the whole of each file that the server will read
			// at its start.
			_, err = fileEnd(path)
		} else {
			_, err = c.read(path)
		}
		return err
	}
	if !info.IsDir() || info.Name() == "lost+found" {
		return nil
	}

	if err := unix.Faccessat(unix.AT_FDCWD, path, unix.R_OK|unix.W_OK|unix.X_OK, unix.AT_EACCESS); err != nil {
		return &fs.PathError{Op: "access", Path: path, Err: err}
	}
	entries, err := os.ReadDir(path)
	for _, entry := range entries {
		// A dot marks a deleted stream. A server that was stopped in this process may still be removing it.
		if strings.HasPrefix(entry.Name(), ".") || entry.Name() == purgedFolder {
			continue
		}
		if err := c.checkPath(filepath.Join(path, entry.Name())); err != nil {
			return err
		}
	}
	if err != nil || info.Name() != blocksFolder {
		return err
	}
	return c.checkBlocks(path)
}

// read returns a file's content, which is valid until the next call. It opens the file for writing too, to detect a
// missing permission before the server does.
func (c *storeCheck) read(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	c.buffer.Reset()
	_, err = c.buffer.ReadFrom(f)
	return c.buffer.Bytes(), errors.Join(err, f.Close())
}

// fileEnd returns the last bytes of a block file, which are the checksum of its last record. It returns zeroes if the
// file is too short to have one.
func fileEnd(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	end := make([]byte, checksumBytes)
	size, err := f.Seek(0, io.SeekEnd)
	if err == nil && size >= checksumBytes {
		_, err = f.ReadAt(end, size-checksumBytes)
	}
	return end, errors.Join(err, f.Close())
}

// checkBlocks verifies the records in the block files of one stream or Raft log, which are in dir. The server truncates
// a file at its first invalid record, and in a Raft log it also drops all later files. So checkBlocks first saves a
// copy of each such file. The copy is classed as torn if a crash explains the invalid record, and otherwise as damaged.
func (c *storeCheck) checkBlocks(dir string) error {
	name := filepath.Base(filepath.Dir(dir))
	files := blockFolder{dir}
	marker := syncMarker{file: filepath.Join(c.Dir, markerFolder, name)}
	numbers, err := files.list()
	if err != nil || len(numbers) == 0 {
		return err
	}

	indexed := false
	if (events.TakesWrites(name) || events.IsKept(name)) && !c.thorough {
		indexed, err = c.indexTrusted(name, files, numbers)
		if err != nil {
			return err
		}
		if indexed {
			numbers = numbers[len(numbers)-1:] // only the last block is read, when the journal is opened
		}
	}
	if numbers, err = c.moveLeftovers(name, files, numbers); err != nil {
		return err
	}
	firstUnsynced := numbers[len(numbers)-1] // a crash can tear this block and the later ones
	if synced, err := marker.read(); err == nil {
		firstUnsynced = min(firstUnsynced, synced)
	}

	isRaftLog := filepath.Dir(filepath.Dir(dir)) != StreamsFolder(c.Dir)
	var cut *badBlock // a Raft log's first bad block: the server drops all later ones too
	var held uint64   // the last valid message so far
	for _, n := range numbers {
		content, err := c.read(files.path(n))
		if err != nil {
			return err
		}
		bad := badBlock{stream: name, number: n}
		if cut != nil {
			bad.torn = cut.torn
		} else {
			bad.valid = validBytes(name, n, content)
			held = max(held, lastSequence(content[:bad.valid]))
		}
		// A record that looks torn counts as torn only where a crash can explain it: in a block that may not have been
		// synced, or among messages that the stream's Raft log can replay.
		if cut == nil && bad.valid < len(content) && looksTorn(content, bad.valid) {
			// A purge rewrites the first block of a control stream without a sync. No reader needs that block.
			purged := n == numbers[0] && slices.Contains(events.CompactedStreams(), name)
			if n >= firstUnsynced || purged {
				bad.torn = true
			} else if bad.torn, err = c.replaysAfter(name, held); err != nil {
				return err
			}
		}
		if c.onBlock != nil && !isRaftLog {
			c.onBlock(checkedBlock{badBlock: bad, content: content, indexed: indexed})
		}
		if cut == nil && bad.valid == len(content) {
			continue
		}
		if err := bad.save(c.Store, content); err != nil {
			return err
		}
		if isRaftLog {
			cut = &bad
		}
	}
	// A replicated stream is left alone, because its index is evidence of lost records, and the others have the message.
	if replicated := isRaftLog || c.raftLogs[name] != ""; replicated || indexed {
		return nil
	}
	return c.forgetFailedWrite(name, files, held)
}

// forgetFailedWrite removes a stream's index if that counts a message which the server has failed to store. held is the
// last sequence in the stream's blocks.
//
// If a failed write leaves a block's file empty, the server still advances its last sequence, and saves that in the
// index. At its next start it would skip that sequence, and leave a gap in the stream. Without the index it goes by the
// blocks.
func (c *storeCheck) forgetFailedWrite(stream string, files blockFolder, held uint64) error {
	file := filepath.Join(files.dir, indexFile)
	content, err := c.read(file)
	if err != nil {
		return vfs.IgnoreMissing(err)
	}
	if index, ok := decodeIndex(stream, content); !ok || !index.countsFailedWrite(held) {
		return nil
	}
	return errors.Join(os.Remove(file), vfs.OS().SyncDir(files.dir))
}

// checkedBlock is a block of a stream, which may be valid to its end.
type checkedBlock struct {
	badBlock
	content []byte
	indexed bool // the earlier blocks were not read
}

// indexTrusted reports whether the server will open a stream from its index file, without reading the block files. That
// requires an intact index that lists exactly the block files in numbers, and that has the checksum which ends the last
// file. indexTrusted also requires each file to be at least as long as the index says.
func (c *storeCheck) indexTrusted(stream string, files blockFolder, numbers []uint64) (bool, error) {
	content, err := c.read(filepath.Join(files.dir, indexFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	index, ok := decodeIndex(stream, content)
	if !ok || !slices.Equal(index.blocks, numbers) {
		return false, nil
	}
	for i, n := range numbers {
		info, err := os.Stat(files.path(n))
		if err != nil {
			return false, err
		}
		if uint64(info.Size()) < index.bytes[i] { //nolint:gosec // a size is not negative
			return false, nil
		}
	}
	end, err := fileEnd(files.path(numbers[len(numbers)-1]))
	return bytes.Equal(end, index.lastChecksum), err
}

// damagedFolder is in Store.Dir. It has a folder for each stream or Raft log with saved copies of damaged blocks.
const damagedFolder = "damaged"

// badBlock is a block of which the server will keep only the start.
type badBlock struct {
	stream string
	number uint64
	valid  int  // the length of that start
	torn   bool // a crash explains it, so it raises no alarm
}

// save makes a durable copy of a block file with an invalid record, before the server truncates the file, and logs
// that. The copy is named after its content, so repeated starts make only one copy. If a crash explains the invalid
// record (b.torn), a lack of space for the copy is not an error.
func (b badBlock) save(s Store, content []byte) error {
	folder := filepath.Join(s.Dir, damagedFolder)
	if b.torn {
		folder = filepath.Join(s.Dir, tornFolder)
	}
	sum := sha256.Sum256(content)
	file := filepath.Join(folder, b.stream, fmt.Sprintf("%d-%x.blk", b.number, sum[:4]))
	if kept, err := vfs.OS().Exists(file); kept || err != nil {
		return err
	}

	err := os.MkdirAll(filepath.Dir(file), 0o700)
	if err == nil {
		err = vfs.WriteWhole(vfs.OS(), file, content)
	}
	if err == nil {
		err = errors.Join(vfs.OS().SyncDir(folder), vfs.OS().SyncDir(s.Dir))
	} else {
		// Give the space back. A folder with other copies stays.
		_ = os.Remove(file + ".new")
		_ = os.Remove(filepath.Dir(file))
	}

	switch {
	case b.torn && noSpace(err): // a full disk tears writes, and must not keep the site down
		s.Log.Warn("a NATS block ends in an incomplete write, and there is no room for a copy",
			"stream", b.stream, "block", b.number, "offset", b.valid)
	case err != nil:
		return fmt.Errorf("block %d of %s is invalid from byte %d on, and no copy can be saved: %w", b.number, b.stream, b.valid, err)
	case b.torn:
		s.Log.Warn("a NATS block ends in an incomplete write, and a copy was saved", "stream", b.stream, "offset", b.valid, "file", file)
	default:
		s.Log.Error("a NATS block is damaged, and a copy was saved", "stream", b.stream, "offset", b.valid, "file", file)
	}
	return nil
}

// DamagedCopies returns the folders with copies of damaged blocks, which stay until an operator removes them.
func DamagedCopies(dir string) (folders []string) {
	streams, _ := os.ReadDir(filepath.Join(dir, damagedFolder)) // usually there is no such folder
	for _, stream := range streams {
		folder := filepath.Join(dir, damagedFolder, stream.Name())
		if blocks, _ := os.ReadDir(folder); len(blocks) > 0 {
			folders = append(folders, folder)
		}
	}
	return folders
}
