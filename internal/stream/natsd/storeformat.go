package natsd

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/minio/highwayhash"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats-server/v2/server/avl"
)

// The server keeps each stream and each Raft log in a folder of numbered blocks, with an index of them. A block is a
// series of records: length, sequence, time, length of the subject, subject, [length of the headers], content, checksum.
const (
	blocksFolder = "msgs"
	indexFile    = "index.db"
	indexMagic   = 11
	indexVersion = 4

	recordHeader  = 22
	checksumBytes = 8
	recordMax     = 32 << 20
	headersFlag   = 1 << 31 // in the length
	sectorBytes   = 512

	// compressedMagic begins a block of a stream with compression, which the server never cuts off.
	compressedMagic = "cmp\x01"
)

// keyedHash returns the checksum that the server uses for the files with a given name.
func keyedHash(name string) hash.Hash {
	key := sha256.Sum256([]byte(name))
	h, _ := highwayhash.New64(key[:]) // it fails only for a key of another length
	return h
}

// validBytes returns the length of the valid records at the start of a stream's block. The server cuts off the rest.
func validBytes(stream string, number uint64, block []byte) int {
	if bytes.HasPrefix(block, []byte(compressedMagic)) {
		return len(block)
	}
	h := keyedHash(stream + "-" + strconv.FormatUint(number, 10))
	rest := block
	for len(rest) >= recordHeader {
		length, subjectEnd := recordLength(rest), recordHeader+int(binary.LittleEndian.Uint16(rest[20:]))
		content, end := subjectEnd, length-checksumBytes
		if binary.LittleEndian.Uint32(rest)&headersFlag != 0 {
			content += 4
		}
		if content > end || length > min(len(rest), recordMax) {
			break
		}
		h.Reset()
		for _, part := range [][]byte{rest[4:20], rest[recordHeader:subjectEnd], rest[content:end]} {
			_, _ = h.Write(part) // writing to a hash cannot fail
		}
		if !bytes.Equal(h.Sum(nil), rest[end:length]) {
			break
		}
		rest = rest[length:]
	}
	return len(block) - len(rest)
}

func recordLength(record []byte) int { return int(binary.LittleEndian.Uint32(record) &^ headersFlag) }

// records yields each of a series of valid records.
func records(valid []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for rest := valid; len(rest) >= recordHeader && !bytes.HasPrefix(valid, []byte(compressedMagic)); rest = rest[recordLength(rest):] {
			if !yield(rest[:recordLength(rest)]) {
				return
			}
		}
	}
}

func recordSequence(record []byte) uint64 { return binary.LittleEndian.Uint64(record[4:]) }

// looksTorn reports whether an interrupted write explains the invalid record at an offset: the block ends in it, or
// one of its sectors was never written.
func looksTorn(block []byte, offset int) bool {
	if len(block)-offset < recordHeader {
		return true
	}
	length := recordLength(block[offset:])
	if length > recordMax {
		return false
	}
	end := offset + max(length, recordHeader)
	if end > len(block) {
		return true
	}
	for from := offset; from < end; {
		to := min(from-from%sectorBytes+sectorBytes, len(block))
		if !slices.ContainsFunc(block[from:to], func(b byte) bool { return b != 0 }) {
			return true
		}
		from = to
	}
	return false
}

// blockIndex is what the server compares with the folder before it trusts its index.
type blockIndex struct {
	last         uint64   // the stream's last sequence
	blocks       []uint64 // ascending
	bytes        []uint64 // of the messages in each of them
	lastChecksum []byte   // the end of the last block
}

// decodeIndex returns false for an index that is damaged, or of another version.
func decodeIndex(stream string, file []byte) (index blockIndex, ok bool) {
	if len(file) < 2+2*checksumBytes || file[0] != indexMagic || file[1] != indexVersion {
		return index, false
	}
	h, end := keyedHash(stream), len(file)-checksumBytes
	_, _ = h.Write(file[:end]) // writing to a hash cannot fail
	if !bytes.Equal(h.Sum(nil), file[end:]) {
		return index, false
	}
	r := &varints{rest: file[2:end]}
	index.last = r.nth(5) // among the stream's totals
	r.nth(1)
	for subjects := r.nth(1); subjects > 0 && !r.failed; subjects-- {
		r.skip(r.nth(1))
		r.nth(3)
	}
	for blocks := r.nth(1); blocks > 0 && !r.failed; blocks-- {
		index.blocks, index.bytes = append(index.blocks, r.nth(1)), append(index.bytes, r.nth(1))
		deleted := r.nth(5)
		if r.nth(2); deleted > 0 {
			_, n, err := avl.Decode(r.rest)
			if err != nil {
				return index, false
			}
			r.skip(uint64(n))
		}
	}
	r.nth(1) // the number of the last block
	index.lastChecksum = r.rest
	return index, !r.failed && len(index.blocks) > 0 && len(r.rest) == checksumBytes
}

// varints reads a series of variable-length integers.
type varints struct {
	rest   []byte
	failed bool
}

// nth reads n integers, and returns the last.
func (r *varints) nth(n int) (value uint64) {
	for range n {
		var length int
		if value, length = binary.Uvarint(r.rest); length <= 0 {
			r.failed = true
			return 0
		}
		r.rest = r.rest[length:]
	}
	return value
}

func (r *varints) skip(n uint64) {
	if n > uint64(len(r.rest)) {
		r.failed = true
		return
	}
	r.rest = r.rest[n:]
}

// A replicated stream acknowledges a message when it is in the Raft log, and writes the stream's own files later.
// After a kill or a power cut only a quorum would make the server replay that log, so a rescue reads it here. The
// formats are private to the pinned server version (raft.go, jetstream_cluster.go), and
// TestRescueReplaysTheRaftLog checks them against it.
const (
	recordUnused      = 3 << 62 // bits in the index of an erased record or a tombstone
	recordTombstone   = 1 << 62
	appendHeaderBytes = 40 // leader, term, commit, previous term, previous index

	opMessage           = 4
	opPurge             = 5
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
	groups, err := os.ReadDir(raftFolder(dir))
	if ignoreMissing(err) != nil {
		return nil, err
	}
	folders, created := map[string]string{}, map[string]time.Time{}
	for _, group := range groups {
		folder := filepath.Join(raftFolder(dir), group.Name())
		stream, err := streamOfLog(folder)
		if err != nil {
			return nil, err
		}
		// A stream that was deleted and created again may have left an older log.
		if stream.created.After(created[stream.name]) {
			folders[stream.name], created[stream.name] = folder, stream.created
		}
	}
	return folders, nil
}

// loggedStream is the stream of a Raft log, and when that log was created.
type loggedStream struct {
	name    string
	created time.Time
}

// streamOfLog returns zero if a log is not known to be a stream's.
func streamOfLog(folder string) (loggedStream, error) {
	text, err := os.ReadFile(filepath.Join(folder, server.JetStreamMetaFile))
	var info server.FileStreamInfo
	if err != nil || json.Unmarshal(text, &info) != nil || info.Metadata["type"] != "stream" {
		return loggedStream{}, ignoreMissing(err)
	}
	return loggedStream{info.Metadata["stream"], info.Created}, nil
}

// readRaftLog calls f with each message in a log, in order. It returns errRaftLog at the first damaged record.
func readRaftLog(folder string, f func(proposal) error) error {
	files := blockFiles{dir: filepath.Join(folder, blocksFolder)}
	blocks, err := files.list()
	if err != nil {
		return err
	}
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
	purged  func(operation []byte) // it may be nil
	batch   []proposal
}

// records decodes a series of valid records of a Raft log, which have neither subject nor headers.
func (r *raftReader) records(b []byte) error {
	for record := range records(b) {
		if index := recordSequence(record); index == 0 || index&recordUnused != 0 {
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

// operation decodes one Raft entry and delivers its message, or holds it back if its batch is incomplete. A rescue
// needs no other operations, not even purges: the owner of a journal trims it again.
func (r *raftReader) operation(op byte, b []byte) error {
	in, complete := &fields{rest: b}, op != opBatchMessage
	if op == opBatchMessage || op == opBatchCommit {
		in.sized(2) // the batch's id
		batchSeq, n := binary.Uvarint(in.rest)
		if n <= 0 {
			return errRaftLog
		}
		in.take(uint64(n))
		if op = byte(in.number(1)); batchSeq == 1 {
			r.batch = nil
		}
	} else {
		r.batch = nil
	}
	if op == opPurge && r.purged != nil {
		r.purged(b)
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
