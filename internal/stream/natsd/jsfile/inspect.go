package jsfile

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// LostRecords says what a member's store lacks of what its server has written.
type LostRecords struct {
	// Damage describes the first damage that was found, and names its file.
	Damage string `json:"damage,omitempty"`
	// DamagedGroups are all groups with damage in their log or their stream.
	DamagedGroups []string `json:"damaged_groups,omitempty"`
	// Torn are the groups whose log ends in an incomplete record, or is gone. A crash explains that, and so does damage.
	Torn []string `json:"torn,omitempty"`
}

// Any reports whether anything may be lost.
func (l LostRecords) Any() bool { return l.Damage != "" || len(l.Torn) > 0 }

// Inspection is the result of [Store.Inspect].
type Inspection struct {
	LostRecords
	// Ends are where the logs end. In a damaged store they are how far the logs are known to have reached.
	Ends LogEnds
}

// StreamState is what a Raft snapshot says of its stream.
type StreamState struct {
	First, Last uint64
	Deleted     []iter.Seq[uint64] // each in ascending order
}

// StateDecoder is the NATS server's own decoder of the stream state in a Raft snapshot. It returns false for the
// snapshot of a group that does not belong to a stream.
type StateDecoder func([]byte) (StreamState, bool)

// Inspect checks the store of a cluster member as [Store.Check] does, and also finds the records that the store has
// lost. The server itself would skip such records or drop what follows them, and would then vote as if it had never had
// them. recorded is how far the Raft logs are known to have reached. If thorough is set, Inspect reads every block
// file, even those that the server's start skips.
func (s Store) Inspect(recorded LogEnds, thorough bool) (Inspection, error) {
	streams := streamSpans{}
	check := &storeCheck{Store: s, thorough: thorough, onBlock: streams.add}
	if err := check.run(); err != nil {
		return Inspection{}, err
	}
	found, err := inspectLogs(s.Dir, streams, recorded, s.Decode)
	return found, refuseStore(err)
}

// inspectLogs finds the Raft logs of a store that have lost records, and returns them with the end of each log. It
// compares each log with recorded, how far the logs are known to have reached, and with streams, which says what
// messages the block files of each stream hold.
func inspectLogs(dir string, streams streamSpans, recorded LogEnds, decode StateDecoder) (Inspection, error) {
	found := Inspection{Ends: LogEnds{}}
	owners, err := RaftLogs(dir)
	if err != nil {
		return found, err
	}
	groups, err := os.ReadDir(RaftFolder(dir))
	if vfs.IgnoreMissing(err) != nil {
		return found, err
	}

	for _, group := range groups {
		name := group.Name()
		folder := GroupFolder(dir, group.Name())
		if !group.IsDir() || InMemory(name) {
			continue
		}
		log, err := scanRaftLog(folder, decode)
		if err != nil {
			return found, err
		}
		stream, _, _ := StreamOfLog(folder) // RaftLogs has read the same folder, and would have returned any error
		_, wasRecorded := recorded[name]
		isCurrentLog := owners[stream] == folder && streams[stream] != nil
		if stream != "" && !wasRecorded && !isCurrentLog {
			continue // a leftover of a deleted stream
		}

		found.Ends[name] = log.end
		switch {
		case !log.end.Before(recorded[name]): // the log has not shrunk
		case stream == "" && name != MetaGroup: // the server was removing the folder
			log.torn = true
		default:
			found.Ends[name] = recorded[name]
			log.damaged("%s ends at entry %d, and had reached entry %d", folder, log.end.Index, recorded[name].Index)
		}
		if stream != "" {
			log.compare(cmp.Or(streams[stream], &streamSpan{}), StreamFolder(dir, stream))
		}
		if log.damage != "" {
			found.Damage = cmp.Or(found.Damage, log.damage)
			found.DamagedGroups = append(found.DamagedGroups, name)
		}
		if log.torn {
			found.Torn = append(found.Torn, name)
		}
	}

	// Some logs may be gone altogether.
	for name, end := range recorded {
		if _, there := found.Ends[name]; there {
			continue
		}
		if name == MetaGroup {
			found.Damage = GroupFolder(dir, name) + " is missing"
			found.Ends[name] = end
			found.DamagedGroups = append(found.DamagedGroups, name)
		} else { // its stream may have been deleted since the last sample
			found.Torn = append(found.Torn, name)
		}
	}
	return found, nil
}

// raftLog is what the files of one Raft group hold.
type raftLog struct {
	folder string
	end    LogEnd // of the entries that the server will keep
	torn   bool
	damage string
	// The group's stream has no message after last, and must have those from first on. first is zero if that is unknown.
	first, last uint64
	// snapshotted is the last message that the log cannot replay.
	snapshotted uint64
	deleted     []iter.Seq[uint64] // before that message
	// shifted is set if the proposals are not numbered like the messages, which [numbering] prevents in a journal.
	shifted bool
}

// damaged records the log's first damage.
func (l *raftLog) damaged(format string, args ...any) {
	if l.damage == "" {
		l.damage = fmt.Sprintf(format, args...)
	}
}

// scanRaftLog reads the snapshot of the Raft group in a folder and the log entries after it, up to the first entry that
// is missing or invalid. The result says where the log ends, and which messages the group's stream must hold. Damage is
// part of the result, and not an error.
func scanRaftLog(folder string, decode StateDecoder) (*raftLog, error) {
	l := &raftLog{folder: folder}
	if err := l.readSnapshot(decode); err != nil {
		return nil, err
	}
	files := blocksOf(folder)
	numbers, err := files.list()
	if vfs.IgnoreMissing(err) != nil {
		return nil, err
	}

	reader := &raftReader{deliver: l.propose, purged: l.purge}
	for i, n := range numbers {
		block, err := os.ReadFile(files.path(n))
		if err != nil {
			return nil, err
		}
		valid := validBytes(filepath.Base(folder), n, block)
		for record := range records(block[:valid]) {
			index := recordSequence(record)
			if index&recordUnused != 0 || index <= l.end.Index {
				continue
			}
			entry := &fields{rest: record[recordHeader:]}
			entry.take(peerIDBytes) // the leader; the term follows
			if index != l.end.Index+1 {
				l.damaged("%s lacks the entries from %d to %d", folder, l.end.Index+1, index-1)
				return l, nil
			}
			l.end = LogEnd{Term: entry.number(8), Index: index}
			// The record's checksum is right, so the server reads it. If it cannot be decoded here, it is no damage, but it is
			// unknown which messages the stream must have.
			if reader.records(record) != nil {
				l.first = 0
			}
		}
		if valid < len(block) {
			l.torn = i == len(numbers)-1 && looksTorn(block, valid) // a crash can tear only the last block
			if !l.torn {
				l.damaged("%s is invalid from byte %d on", files.path(n), valid)
			}
			break
		}
	}
	return l, nil
}

// A Raft snapshot is: term, index, length of the peers, peers, the state of the group's stream, checksum.
const (
	snapshotsFolder = "snapshots"
	snapshotName    = "snap.%d.%d" // term and index
	peerIDBytes     = 8
)

// readSnapshot reads the Raft group's newest snapshot, if it has one, and sets from it the log's end and the range of
// the stream's messages. An invalid snapshot is recorded as damage, because the server would not start the group.
func (l *raftLog) readSnapshot(decode StateDecoder) error {
	entries, err := os.ReadDir(filepath.Join(l.folder, snapshotsFolder))
	for _, entry := range entries {
		var end LogEnd
		// A name that is no snapshot's needs no error check here, because it fails the comparison in the next line.
		_, _ = fmt.Sscanf(entry.Name(), snapshotName, &end.Term, &end.Index)
		if entry.Name() == fmt.Sprintf(snapshotName, end.Term, end.Index) && l.end.Before(end) {
			l.end = end
		}
	}
	if err != nil || l.end == (LogEnd{}) {
		return vfs.IgnoreMissing(err)
	}

	file := filepath.Join(l.folder, snapshotsFolder, fmt.Sprintf(snapshotName, l.end.Term, l.end.Index))
	content, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	end := max(len(content)-checksumBytes, 0)
	if !bytes.Equal(checksum(filepath.Base(l.folder), content[:end]), content[end:]) {
		l.damaged("%s fails its checksum", file)
		return nil
	}

	in := &fields{rest: content[:end]}
	held := LogEnd{Term: in.number(8), Index: in.number(8)}
	if held != l.end {
		l.damaged("%s holds another snapshot", file)
	}
	in.sized(4) // the peers
	if state, ok := decode(in.rest); ok {
		l.first = max(state.First, 1)
		l.last = state.Last
		l.snapshotted = state.Last
		l.deleted = state.Deleted
	}
	return nil
}

// propose updates the range of messages that the stream must hold, l.first to l.last, for a log entry that appends a
// message to the stream.
func (l *raftLog) propose(p Proposal) error {
	if p.After == 0 { // the log begins with the stream, so the first message is known without a snapshot
		l.first = max(l.first, 1)
	}
	replacesFailed := p.After+1 == l.last
	if p.After != l.last && !replacesFailed {
		l.shifted = true
	}
	l.last = max(l.last, p.After+1)
	return nil
}

// purge handles a log entry that purges the stream. It raises l.first, the first message that the stream must still
// hold. An l.first of zero means that this message is unknown.
func (l *raftLog) purge(operation []byte) {
	var purge struct {
		Last    uint64               `json:"last_seq"`
		Request struct{ Seq uint64 } `json:"request"`
	}
	switch {
	case json.Unmarshal(operation, &purge) != nil:
		l.first = 0
	case l.first == 0: // it stays unknown
	case purge.Request.Seq > 0:
		l.first = max(l.first, purge.Request.Seq)
	default: // the whole stream was purged
		l.first = max(l.first, purge.Last+1)
	}
}

// compare records damage if a Raft log and its stream do not fit together. s describes the messages in the stream's
// block files, which are in folder. The stream must not have messages beyond the log's end.
//
// At its start, the server cuts the stream back to the log's snapshot and replays the log. So a missing message is lost
// only if it precedes the snapshot. A stream that merely ends before the snapshot, as during a catch-up, is not
// damaged, because the server gets the rest from the leader. The exceptions are a stream with an invalid record, and
// one whose index lists later messages, which the server would take for deleted.
func (l *raftLog) compare(s *streamSpan, folder string) {
	if l.first == 0 { // it is unknown which messages the stream must hold
		return
	}
	if s.last > l.last {
		l.damaged("%s ends at message %d of stream %s, which has %d", l.folder, l.last, filepath.Base(folder), s.last)
	}
	gaps := s.gaps
	if s.last < l.snapshotted && (s.invalid || indexedEnd(folder) > s.last) {
		gaps = append(gaps, gap{s.last + 1, l.snapshotted})
	}
	// A gap is normally no damage if the snapshot lists its messages as deleted. In a journal it always is: a journal is
	// only trimmed at its start, so later messages are listed as deleted only if the server has lost them.
	journal := events.TakesWrites(filepath.Base(folder))
	for _, g := range gaps {
		// Only the part of a gap that was not purged, and that the log cannot replay, may be lost.
		from := max(g.from, l.first)
		to := min(g.to, l.snapshotted)
		if from > to {
			continue
		}
		if journal || l.deletedIn(from, to) < to-from+1 {
			l.damaged("%s lacks the messages from %d to %d", folder, from, to)
		}
	}
}

// replaysAfter reports whether the stream's Raft log can replay all of the stream's messages after a sequence. If so, a
// hole after that sequence is normal: a cluster member syncs a stream's block files only when it takes a snapshot, so a
// power cut can leave holes anywhere among the later messages.
func (c *storeCheck) replaysAfter(stream string, sequence uint64) (bool, error) {
	if c.raftLogs[stream] == "" {
		return false, nil
	}
	log, err := scanRaftLog(c.raftLogs[stream], c.Decode)
	if err != nil || log.damage != "" || log.first == 0 {
		return false, err
	}
	firstNeeded := max(sequence+1, log.first)
	return firstNeeded > log.snapshotted, nil
}

// deletedIn counts the messages of a range that the snapshot lists as deleted.
func (l *raftLog) deletedIn(from, to uint64) (count uint64) {
	for _, block := range l.deleted {
		block(func(sequence uint64) bool {
			if from <= sequence && sequence <= to {
				count++
			}
			return sequence < to
		})
	}
	return count
}

// indexedEnd returns the last sequence in a stream's index; zero if there is none.
func indexedEnd(folder string) uint64 {
	content, _ := os.ReadFile(filepath.Join(folder, blocksFolder, indexFile)) // the store check has read it
	index, _ := decodeIndex(filepath.Base(folder), content)
	return index.last
}

// gap is a range of missing messages.
type gap struct{ from, to uint64 }

// streamSpan says which messages the blocks of a stream hold.
type streamSpan struct {
	last uint64
	// gaps are all those of a journal or a control stream, from which only purges delete. Other streams drop messages by
	// themselves, so their gaps count only after an invalid record.
	gaps    []gap
	cut     bool // the previous block ended in an invalid record
	invalid bool // a block has an invalid record that no crash explains
}

type streamSpans map[string]*streamSpan

// add extends the summary of a stream's messages with the stream's next block file. It updates the last sequence, and
// records the gaps that may be losses. In a journal or a compacted control stream every gap counts, because only purges
// delete from those. Other streams drop messages by themselves, so there a gap counts only after an invalid record.
func (all streamSpans) add(b checkedBlock) {
	s := all[b.stream]
	if s == nil {
		s = &streamSpan{}
		all[b.stream] = s
	}
	onlyPurged := events.TakesWrites(b.stream) || slices.Contains(events.CompactedStreams(), b.stream)
	dense := onlyPurged && !b.indexed // every missing sequence is a gap

	held := s.last // the last message so far; a tombstone in this block does not advance it
	for record := range records(b.content[:b.valid]) {
		sequence := recordSequence(record)
		if sequence&recordTombstone != 0 {
			s.last = max(s.last, sequence&^recordUnused) // a purged stream keeps its last sequence in a tombstone
			continue
		}
		sequence &^= recordUnused
		if sequence > held+1 && (dense || s.cut) {
			s.gaps = append(s.gaps, gap{from: held + 1, to: sequence - 1})
		}
		held = max(held, sequence)
		s.last = max(s.last, sequence)
		s.cut = false
	}
	if b.valid < len(b.content) {
		s.cut = true
		s.invalid = s.invalid || !b.torn
	}
}

// FolderWatch finds the folders of running groups, and of their streams, that have lost their blocks. It remembers what
// it has read, so that an idle group costs two lookups of a name.
type FolderWatch struct {
	dir    string
	groups map[string]watchedGroup
}

// watchedGroup holds the paths of one group. block and stream are empty until they are known.
type watchedGroup struct{ log, block, stream string }

// WatchFolders returns a watch of the store in dir.
func WatchFolders(dir string) *FolderWatch { return &FolderWatch{dir: dir} }

// Deleted returns the folders of running Raft groups, and of their streams, whose block files have been deleted.
// entries maps each running group to the number of entries in its log. A folder that cannot be checked because of
// another system error is not reported.
func (w *FolderWatch) Deleted(entries map[string]uint64) (deleted []string) {
	groups := make(map[string]watchedGroup, len(entries))
	for name, count := range entries {
		g, known := w.groups[name]
		if !known {
			g.log = GroupFolder(w.dir, name)
		}
		if g.stream == "" {
			if stream, _, _ := StreamOfLog(g.log); stream != "" {
				g.stream = StreamFolder(w.dir, stream)
			}
		}
		if g.lostLog(count) {
			deleted = append(deleted, g.log)
		}
		if g.stream != "" && isMissing(blocksOf(g.stream).dir) {
			deleted = append(deleted, g.stream)
		}
		groups[name] = g
	}
	w.groups = groups
	return deleted
}

// lostLog reports whether the block files of a Raft log with the given number of entries have been deleted. To stay
// cheap, it first checks g.block, a file that it saw earlier, and lists the folder only if that file is gone.
func (g *watchedGroup) lostLog(entries uint64) bool {
	if g.block != "" && !isMissing(g.block) {
		return false
	}
	files := blocksOf(g.log)
	blocks, err := files.list()
	if len(blocks) > 0 {
		g.block = files.path(blocks[len(blocks)-1])
		return false
	}
	return errors.Is(err, fs.ErrNotExist) || (err == nil && entries > 0) // without entries there may be no block
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}
