package jsfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// LinkStream duplicates the folder of a JetStream stream. It hard-links the files that the server never changes in
// place, and copies the others.
//
// Only a journal's older block files are linked, because the server just unlinks or replaces those. It writes in place
// to the newest block file and to the index. It would also truncate a torn block file in place, but the previous start
// has already done that.
func LinkStream(from, to string) error {
	source := blocksOf(from)
	blocks, err := source.list()
	if err != nil {
		return err
	}
	immutable := map[string]bool{} // the blocks of a journal, except the newest
	if events.TakesWrites(filepath.Base(from)) && len(blocks) > 0 {
		for _, n := range blocks[:len(blocks)-1] {
			immutable[source.path(n)] = true
		}
	}

	return filepath.WalkDir(from, withoutPurged(func(name string, e fs.DirEntry) error {
		target := to + strings.TrimPrefix(name, from)
		if e.IsDir() {
			return os.MkdirAll(target, 0o700)
		}
		if immutable[name] && os.Link(name, target) == nil { // not every file system has links
			return nil
		}
		return copyFile(name, target)
	}))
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

// UnshareInvalid prepares a duplicate that [LinkStream] has made: it replaces each block file that contains an invalid
// record with a private copy. The server truncates such a file in place, which would change the original through the
// hard link too.
func UnshareInvalid(folder string) error {
	return eachBlock(folder, func(file string, block []byte, valid int) error {
		if valid == len(block) {
			return nil
		}
		return unshare(file, block)
	})
}

// unshare replaces a file, which may be a hard link, by a new one with the given content.
func unshare(file string, content []byte) error {
	if err := os.Remove(file); err != nil {
		return err
	}
	return os.WriteFile(file, content, 0o600)
}

// CutAtHole prepares the duplicate of a cluster member's stream for a single server. If the stream lacks messages that its
// Raft log still holds, CutAtHole removes everything after the first such hole, so that a replay of the log can append the
// messages in order. A single server would otherwise keep the later block files, and take the missing messages for deleted.
// logFolder is the folder of the Raft log, or empty if there is none.
//
// If all messages before the log were purged, purged is the last of them. The stream may then end earlier, and must skip to it.
func CutAtHole(folder, logFolder string, decode StateDecoder) (purged uint64, err error) {
	if logFolder == "" {
		return 0, nil
	}
	log, err := scanRaftLog(logFolder, decode)
	if err != nil {
		return 0, err
	}
	if log.first > log.snapshotted {
		purged = log.snapshotted
	}
	name := filepath.Base(folder)
	spans := streamSpans{}
	err = eachBlock(folder, func(_ string, block []byte, valid int) error {
		spans.add(checkedBlock{stream: name, valid: valid, content: block})
		return nil
	})
	stream := spans[name]
	if err != nil || stream == nil {
		return purged, err
	}

	// The log cannot replace the later block files if its range of messages is unknown, if it numbers them differently
	// from the stream, or if it ends before the stream does.
	if log.first == 0 || log.shifted || log.last < stream.last {
		return purged, nil
	}
	for _, g := range stream.gaps {
		firstNeeded := max(g.from, log.first)
		if firstNeeded > log.snapshotted && firstNeeded <= g.to {
			return purged, cutAfter(folder, g.from-1)
		}
	}
	return purged, nil
}

// cutAfter removes the block files of a stream that follow the file which holds the sequence last, or all of them if
// last is zero. It also removes the stream's index, which lists those files.
func cutAfter(folder string, last uint64) error {
	reached := last == 0
	err := eachBlock(folder, func(file string, block []byte, valid int) error {
		if reached {
			return os.Remove(file)
		}
		reached = lastSequence(block[:valid]) >= last
		if reached {
			return unshare(file, block[:valid]) // the server will append to it
		}
		return nil
	})
	return errors.Join(err, vfs.IgnoreMissing(os.Remove(filepath.Join(folder, blocksFolder, indexFile))))
}

// KeepConsumers copies the state of the durable consumers from old streams to the streams that replace them. from and
// to are the folders that hold the old and the new streams.
func KeepConsumers(from, to string) error {
	streams, err := os.ReadDir(to)
	if err != nil {
		return err
	}
	for _, s := range streams {
		old := filepath.Join(from, s.Name(), consumersFolder)
		if _, err := os.Stat(old); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		fresh := filepath.Join(to, s.Name(), consumersFolder)
		// The new stream has no consumers yet, so removing this folder loses nothing.
		if err := errors.Join(os.RemoveAll(fresh), os.CopyFS(fresh, os.DirFS(old))); err != nil {
			return err
		}
	}
	return nil
}
