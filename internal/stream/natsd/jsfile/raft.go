package jsfile

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/klauspost/compress/s2"

	"tidemark/internal/base/vfs"
)

// MetaGroup is the Raft group of all servers.
const MetaGroup = "_meta_"

// LogEnd is the last entry of a Raft log. Of two logs of a group, the one with the later end has every committed entry
// of the other.
type LogEnd struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
}

// Compare orders ends by term, and then by index.
func (e LogEnd) Compare(other LogEnd) int {
	return cmp.Or(cmp.Compare(e.Term, other.Term), cmp.Compare(e.Index, other.Index))
}

// Before reports whether e is the earlier end.
func (e LogEnd) Before(other LogEnd) bool { return e.Compare(other) < 0 }

// LogEnds are the ends of a server's Raft logs, by group.
type LogEnds map[string]LogEnd

// InMemory reports whether a Raft group has no log on disk. A name such as C-R3M-HASH gives the kind, the number of
// replicas and the storage.
func InMemory(group string) bool { return strings.Contains(group, "M-") }

// PeerID returns the id that NATS derives from a server's name for its Raft groups. Callers need it to recognize a
// peer, because a server knows the names only of those peers that it has seen since its start.
func PeerID(name string) string {
	const digits = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	sum := sha256.Sum256([]byte(name))
	id := sum[:8]
	for i, b := range id {
		id[i] = digits[int(b)%len(digits)]
	}
	return string(id)
}

// termFile is in the folder of a Raft group, and begins with the server's term.
const termFile = "tav.idx"

// SeedTerm writes the Raft term with which a server will begin in a group of which it has no log yet.
func SeedTerm(dir, group string, term uint64) error {
	folder := GroupFolder(dir, group)
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(folder, termFile), binary.LittleEndian.AppendUint64(nil, term), 0o600)
}

// A replicated stream acknowledges a message when it is in the Raft log, and writes the stream's own files later.
// After a kill or a power cut only a quorum would make the server replay that log, so a rescue reads it here. The
// formats are private to the pinned server version (raft.go, jetstream_cluster.go), and
// TestRescueReplaysTheRaftLog checks them against it.
const (
	recordUnused      = 3 << 62 // bits in the index of an erased record or a tombstone
	recordTombstone   = 1 << 62
	appendHeaderBytes = 40      // leader, term, commit, previous term, previous index
	proposalMax       = 4 << 20 // bytes; twice the payload that natsd lets a message have
	entryNormal       = 0       // the type of an entry with an operation

	opMessage           = 4
	opPurge             = 5
	opCompressedMessage = 14
	opBatchMessage      = 16
	opBatchCommit       = 17
)

// ErrRaftLog means that a Raft log cannot be read to its end.
var ErrRaftLog = errors.New("the Raft log is damaged")

// Proposal is a message of a stream in its Raft log.
type Proposal struct {
	After        uint64 // the sequence that it follows
	Subject      string
	Header, Data []byte
}

// StoredBytes returns the most that the message counts towards its stream's limit.
func (p Proposal) StoredBytes() int {
	return recordHeader + checksumBytes + 4 + len(p.Subject) + len(p.Header) + len(p.Data)
}

// RaftLogs returns the folder of each stream's Raft log in a clustered server's folder.
func RaftLogs(dir string) (map[string]string, error) {
	groups, err := os.ReadDir(RaftFolder(dir))
	if vfs.IgnoreMissing(err) != nil {
		return nil, err
	}
	folders := map[string]string{}
	created := map[string]time.Time{}
	for _, group := range groups {
		folder := GroupFolder(dir, group.Name())
		stream, at, err := StreamOfLog(folder)
		if err != nil {
			return nil, err
		}
		// A stream that was deleted and created again may have left an older log.
		if at.After(created[stream]) {
			folders[stream] = folder
			created[stream] = at
		}
	}
	return folders, nil
}

// StreamOfLog returns the name of the stream to which the Raft log in a folder belongs, and when the log was created.
// Both are zero if the log belongs to no stream, or if its configuration file is missing or undecodable.
func StreamOfLog(folder string) (stream string, created time.Time, err error) {
	text, err := os.ReadFile(filepath.Join(folder, configFile))
	var info struct {
		Created  time.Time
		Metadata map[string]string
	}
	if err != nil || json.Unmarshal(text, &info) != nil || info.Metadata["type"] != "stream" {
		return "", time.Time{}, vfs.IgnoreMissing(err)
	}
	return info.Metadata["stream"], info.Created, nil
}

// ReadRaftLog calls f with each message in a log, in order. It returns ErrRaftLog at the first damaged record.
func ReadRaftLog(folder string, f func(Proposal) error) error {
	stored := &storedProposals{deliver: f}
	r := &raftReader{deliver: stored.add}
	err := eachBlock(folder, func(_ string, block []byte, valid int) error {
		if err := r.records(block[:valid]); err != nil || valid == len(block) {
			return err
		}
		return ErrRaftLog
	})
	return cmp.Or(stored.end(), err)
}

// numbering gives proposals the numbers of their stream. The server's own also count the proposals that it has failed to
// store, but each append to a journal names the sequence that it follows.
type numbering struct{ failed uint64 }

// after returns the sequence that the next proposal of a log follows.
func (n *numbering) after(p Proposal) uint64 {
	_, rest, _ := bytes.Cut(p.Header, []byte("\r\nNats-Expected-Last-Sequence: "))
	number, _, _ := bytes.Cut(rest, []byte("\r\n"))
	if expected, err := strconv.ParseUint(string(number), 10, 64); err == nil && expected <= p.After {
		n.failed = p.After - expected
	}
	return p.After - min(n.failed, p.After)
}

// storedProposals leaves out the proposals that the server has failed to store. The next one then has the same number.
type storedProposals struct {
	deliver func(Proposal) error
	last    *Proposal // not delivered yet
}

func (s *storedProposals) add(p Proposal) error {
	if s.last != nil && s.last.After != p.After {
		if err := s.end(); err != nil {
			return err
		}
	}
	s.last = &p
	return nil
}

// end delivers the last proposal.
func (s *storedProposals) end() error {
	last := s.last
	if last == nil {
		return nil
	}
	s.last = nil
	return s.deliver(*last)
}

// raftReader decodes a log's records. It holds back the messages of an atomic batch until that is committed.
type raftReader struct {
	deliver func(Proposal) error
	purged  func(operation []byte) // it may be nil
	batch   []Proposal
	numbers numbering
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

// entries decodes one record of a Raft log, which holds the entries that the leader has appended together, and handles
// the stream operation in each entry.
func (r *raftReader) entries(in *fields) error {
	in.take(appendHeaderBytes)
	for range in.number(2) {
		entry := in.sized(4)
		if len(entry) < 2 || entry[0] != entryNormal {
			continue
		}
		if err := r.operation(entry[1], entry[2:]); err != nil {
			return err
		}
	}
	return in.err
}

// operation decodes the stream operation in one Raft entry; op is its type and b its content. A message goes to
// r.deliver, but the messages of an atomic batch are held back until the batch is committed. A purge goes to r.purged,
// if that is set. Other operations are ignored. A rescue needs only the messages, not even the purges, because the
// owner of a journal trims it again.
func (r *raftReader) operation(op byte, b []byte) error {
	in := &fields{rest: b}
	complete := op != opBatchMessage
	if op == opBatchMessage || op == opBatchCommit {
		// A part of a batch wraps another operation.
		in.sized(2) // the batch's id
		batchSeq, n := binary.Uvarint(in.rest)
		if n <= 0 {
			return ErrRaftLog
		}
		in.take(uint64(n))
		op = byte(in.number(1))
		if batchSeq == 1 { // an earlier batch that was not committed is dropped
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
	r.batch = append(r.batch, p)
	if err != nil || !complete {
		return err
	}
	for _, p := range r.batch {
		p.After = r.numbers.after(p)
		if err := r.deliver(p); err != nil {
			return err
		}
	}
	r.batch = nil
	return nil
}

// decodeProposal decodes the operation that stores a message in a stream.
func decodeProposal(b []byte, compressed bool) (p Proposal, err error) {
	if compressed {
		if n, err := s2.DecodedLen(b); err != nil || n > proposalMax {
			return p, ErrRaftLog
		}
		if b, err = s2.Decode(nil, b); err != nil {
			return p, ErrRaftLog
		}
	}
	in := &fields{rest: b}
	p.After = in.number(8)
	in.take(8) // its time
	p.Subject = string(in.sized(2))
	in.sized(2) // the reply subject
	p.Header = in.sized(2)
	p.Data = in.sized(4)
	return p, in.err
}

// fields reads little-endian fields. After the first that is cut off, all are empty and err is set.
type fields struct {
	rest []byte
	err  error
}

func (f *fields) take(n uint64) []byte {
	if n > uint64(len(f.rest)) {
		f.rest = nil
		f.err = ErrRaftLog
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
