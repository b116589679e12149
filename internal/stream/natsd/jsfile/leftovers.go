package jsfile

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"

	"tidemark/events"
)

// A cluster member removes a stream's blocks when it trims the stream, and when its start cuts the stream back to the
// snapshot of its Raft log. It syncs neither those blocks nor their removal. So a power cut can bring such a block back,
// with holes, after a later snapshot has made all holes look like damage. These blocks are called leftovers. The stream
// does not need them, because later blocks have their messages, or the messages were trimmed.

// blockSummary says what a block file holds.
type blockSummary struct {
	messages []uint64 // the sequences of its valid messages, in ascending order
	invalid  bool     // an invalid record follows them
}

func (b blockSummary) beginsBefore(sequence uint64) bool {
	return len(b.messages) > 0 && b.messages[0] < sequence
}

func (b blockSummary) reaches(sequence uint64) bool {
	return len(b.messages) > 0 && b.messages[len(b.messages)-1] >= sequence
}

// findLeftovers returns the indexes of the leftovers among a stream's blocks, in descending order. The snapshot of log
// says which messages the stream needs. A trimmed block that is valid and overlaps no other does no harm, and is
// not returned.
func findLeftovers(blocks []blockSummary, log *raftLog) (leftovers []int) {
	laterStart := uint64(math.MaxUint64) // the first message of the later blocks that stay
	for i, b := range slices.Backward(blocks) {
		rewritten := b.reaches(laterStart) && !b.beginsBefore(laterStart)
		harmful := b.invalid || b.reaches(laterStart)
		if rewritten || (harmful && !log.needs(endBefore(blocks[:i], laterStart)+1, laterStart-1)) {
			leftovers = append(leftovers, i)
		} else if len(b.messages) > 0 {
			laterStart = b.messages[0]
		}
	}

	// The server can reuse the numbers of blocks, so the later blocks may be the old ones. Nothing is a leftover unless the
	// blocks that stay reach the snapshot, and have each needed message that the leftovers have.
	kept := []uint64{0} // so that it has a last one
	for i, b := range blocks {
		if !slices.Contains(leftovers, i) {
			kept = append(kept, b.messages...)
		}
	}
	slices.Sort(kept)
	if len(leftovers) == 0 || log.needs(kept[len(kept)-1]+1, log.snapshotted) {
		return nil
	}
	isKept := func(sequence uint64) bool {
		_, found := slices.BinarySearch(kept, sequence)
		return found
	}
	for _, i := range leftovers {
		lost := slices.DeleteFunc(slices.Clone(blocks[i].messages), isKept)
		if len(lost) > 0 && log.needs(lost[0], lost[len(lost)-1]) {
			return nil
		}
	}
	return leftovers
}

// endBefore returns the last message of the last block that begins before a sequence, or zero.
func endBefore(blocks []blockSummary, sequence uint64) uint64 {
	for _, b := range slices.Backward(blocks) {
		if b.beginsBefore(sequence) {
			return b.messages[len(b.messages)-1]
		}
	}
	return 0
}

// needs reports whether the stream must have a message within a range, according to the log's snapshot. All messages
// after the snapshot count as needed.
func (l *raftLog) needs(from, to uint64) bool {
	from = max(from, l.first)
	if from > to {
		return false
	}
	return to > l.snapshotted || l.deletedIn(from, to) < to-from+1
}

// moveLeftovers moves a stream's leftovers out of the store, and returns the numbers of the other blocks. It does nothing
// for a stream without a Raft snapshot.
func (c *storeCheck) moveLeftovers(stream string, files blockFolder, numbers []uint64) ([]uint64, error) {
	if c.raftLogs[stream] == "" || len(numbers) == 1 {
		return numbers, nil
	}
	log := &raftLog{folder: c.raftLogs[stream]}
	if err := log.readSnapshot(c.Decode); err != nil || log.damage != "" || log.first == 0 {
		return numbers, err
	}

	// The first messages of a journal's blocks show that it has no leftovers, which saves reading it twice.
	if events.TakesWrites(stream) || events.IsKept(stream) {
		heads, err := c.summarize(stream, files, numbers, headBytes)
		if err != nil || areInOrder(heads, log.first) {
			return numbers, err
		}
	}
	blocks, err := c.summarize(stream, files, numbers, math.MaxInt64)
	if err != nil {
		return nil, err
	}
	leftovers := findLeftovers(blocks, log)
	if len(leftovers) == 0 {
		return numbers, nil
	}

	folder := filepath.Join(c.Dir, tornFolder, stream)
	c.Log.Warn("blocks that NATS had removed have returned, and are moved away", "stream", stream, "blocks", len(leftovers), "folder", folder)
	for _, i := range leftovers { // in descending order, so a deletion shifts no later index
		if err := moveOrRemove(files.path(numbers[i]), filepath.Join(folder, fmt.Sprintf("%d-removed.blk", numbers[i]))); err != nil {
			return nil, err
		}
		numbers = slices.Delete(numbers, i, i+1)
	}
	return numbers, c.Sync(files.dir)
}

// areInOrder reports whether each block begins after the previous one, and only the first block has trimmed messages.
// first is the stream's first message.
func areInOrder(blocks []blockSummary, first uint64) bool {
	for i := 1; i < len(blocks); i++ {
		if len(blocks[i].messages) == 0 {
			return false
		}
		if start := blocks[i].messages[0]; start <= first || !blocks[i-1].beginsBefore(start) {
			return false
		}
	}
	return true
}

// moveOrRemove moves a file that the server does not need. If the disk is too full for that, it removes the file.
func moveOrRemove(from, to string) error {
	err := os.MkdirAll(filepath.Dir(to), 0o700)
	if err == nil {
		err = os.Rename(from, to)
	}
	if noSpace(err) {
		return os.Remove(from)
	}
	return err
}

// headBytes is enough of a block file for its first message, and for the tombstones that may precede it.
const headBytes = events.MessageBytesMax + 64<<10

// summarize reads up to limit bytes of each of a stream's blocks.
func (c *storeCheck) summarize(stream string, files blockFolder, numbers []uint64, limit int64) ([]blockSummary, error) {
	blocks := make([]blockSummary, len(numbers))
	for i, n := range numbers {
		f, err := os.Open(files.path(n))
		if err != nil {
			return nil, err
		}
		c.buffer.Reset()
		_, err = c.buffer.ReadFrom(io.LimitReader(f, limit))
		if err := errors.Join(err, f.Close()); err != nil {
			return nil, err
		}

		content := c.buffer.Bytes()
		valid := validBytes(stream, n, content)
		blocks[i].invalid = valid < len(content)
		for record := range records(content[:valid]) {
			if sequence := recordSequence(record); sequence != 0 && sequence&recordUnused == 0 {
				blocks[i].messages = append(blocks[i].messages, sequence)
			}
		}
	}
	return blocks, nil
}
