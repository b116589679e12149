package natsd

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats-server/v2/server"
)

// A replicated stream acknowledges a message when it is in the Raft log, and writes the stream's own files later.
// After a kill or a power cut only a quorum would make the server replay that log, so a rescue reads it here. The
// formats are private to the pinned server version (raft.go, jetstream_cluster.go), and
// TestRescueReplaysTheRaftLog checks them against it.
const (
	recordUnused      = 3 << 62 // bits in the index of an erased record or a tombstone
	appendHeaderBytes = 40      // leader, term, commit, previous term, previous index

	opMessage           = 4
	opCompressedMessage = 14
	opBatchMessage      = 16
	opBatchCommit       = 17
)

var errRaftLog = errors.New("the Raft log is damaged")

// proposal is a message of a stream in its Raft log.
type proposal struct {
	after        uint64 // the sequence that it follows
	subject      string
	header, data []byte
}

// raftLogs returns the folder of each stream's Raft log in a clustered server's folder.
func raftLogs(dir string) (map[string]string, error) {
	root := filepath.Join(storeFolder(dir), systemAccount, "_js_")
	groups, err := os.ReadDir(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	folders, created := map[string]string{}, map[string]time.Time{}
	for _, group := range groups {
		folder := filepath.Join(root, group.Name())
		text, err := os.ReadFile(filepath.Join(folder, server.JetStreamMetaFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		var info server.FileStreamInfo
		if json.Unmarshal(text, &info) != nil || info.Metadata["type"] != "stream" {
			continue
		}
		// A stream that was deleted and created again may have left an older log.
		if stream := info.Metadata["stream"]; info.Created.After(created[stream]) {
			folders[stream], created[stream] = folder, info.Created
		}
	}
	return folders, nil
}

// readRaftLog calls f with each message in a log, in order. It returns errRaftLog at the first damaged record.
func readRaftLog(folder string, f func(proposal) error) error {
	files := blockFiles{dir: filepath.Join(folder, blocksFolder)}
	blocks, err := files.list()
	if err != nil {
		return err
	}
	slices.Sort(blocks)
	r := &raftReader{deliver: f}
	for _, n := range blocks {
		block, err := os.ReadFile(files.path(n))
		if err != nil {
			return err
		}
		valid := validBytes(filepath.Base(folder), n, block)
		if err := r.records(block[:valid]); err != nil {
			return err
		}
		if valid < len(block) {
			return errRaftLog
		}
	}
	return nil
}

// raftReader decodes a log's records. It holds back the messages of an atomic batch until that is committed.
type raftReader struct {
	deliver func(proposal) error
	batch   []proposal
}

// records decodes valid records, which have neither subject nor headers.
func (r *raftReader) records(b []byte) error {
	for len(b) > 0 {
		record := b[:recordLength(b)]
		b = b[len(record):]
		if index := binary.LittleEndian.Uint64(record[4:]); index == 0 || index&recordUnused != 0 {
			continue
		}
		if err := r.entries(&fields{rest: record[recordHeader : len(record)-checksumBytes]}); err != nil {
			return err
		}
	}
	return nil
}

// entries decodes one append of the leader.
func (r *raftReader) entries(in *fields) error {
	in.take(appendHeaderBytes)
	for range in.number(2) {
		entry := in.sized(4)
		if len(entry) < 2 || server.EntryType(entry[0]) != server.EntryNormal {
			continue
		}
		if err := r.operation(entry[1], entry[2:]); err != nil {
			return err
		}
	}
	return in.err
}

// operation skips purges: the owner of a journal trims it again.
func (r *raftReader) operation(op byte, b []byte) error {
	in, complete := &fields{rest: b}, op != opBatchMessage
	if op == opBatchMessage || op == opBatchCommit {
		in.sized(2) // the batch's id
		place, n := binary.Uvarint(in.rest)
		if n <= 0 {
			return errRaftLog
		}
		in.take(uint64(n))
		if op = byte(in.number(1)); place == 1 {
			r.batch = nil
		}
	} else {
		r.batch = nil
	}
	if op != opMessage && op != opCompressedMessage {
		return in.err
	}
	p, err := decodeProposal(in.rest, op == opCompressedMessage)
	if r.batch = append(r.batch, p); err != nil || !complete {
		return err
	}
	for _, p := range r.batch {
		if err := r.deliver(p); err != nil {
			return err
		}
	}
	r.batch = nil
	return nil
}

func decodeProposal(b []byte, compressed bool) (p proposal, err error) {
	if compressed {
		if n, err := s2.DecodedLen(b); err != nil || n > 2*maxPayload {
			return p, errRaftLog
		}
		if b, err = s2.Decode(nil, b); err != nil {
			return p, errRaftLog
		}
	}
	in := &fields{rest: b}
	p.after = in.number(8)
	in.take(8) // its time
	p.subject = string(in.sized(2))
	in.sized(2) // the reply subject
	p.header = in.sized(2)
	p.data = in.sized(4)
	return p, in.err
}

// fields reads little-endian fields. After the first that is cut off, all are empty and err is set.
type fields struct {
	rest []byte
	err  error
}

func (f *fields) take(n uint64) []byte {
	if n > uint64(len(f.rest)) {
		f.rest, f.err = nil, errRaftLog
		return nil
	}
	b := f.rest[:n]
	f.rest = f.rest[n:]
	return b
}

func (f *fields) number(size uint64) uint64 {
	var b [8]byte
	copy(b[:], f.take(size))
	return binary.LittleEndian.Uint64(b[:])
}

// sized reads a field that follows its length.
func (f *fields) sized(lengthBytes uint64) []byte { return f.take(f.number(lengthBytes)) }
