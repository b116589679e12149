package jsfile

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"iter"
	"slices"
	"strconv"

	"github.com/minio/highwayhash"
	"github.com/nats-io/nats-server/v2/server/avl"
)

// The server keeps each stream and each Raft log in a folder of numbered blocks, with an index of them. A block is a
// series of records: length, sequence, time, length of the subject, subject, [length of the headers], content, checksum.
const (
	indexMagic   = 11
	indexVersion = 4

	recordHeader  = 22
	checksumBytes = 8
	recordMax     = 32 << 20
	headersFlag   = 1 << 31 // in the length
	sectorBytes   = 512

	// compressedMagic begins a block of a stream with compression. Tidemark creates no such stream.
	compressedMagic = "cmp\x01"
)

// keyedHash returns the checksum that the server uses for the files with a given name.
func keyedHash(name string) hash.Hash {
	key := sha256.Sum256([]byte(name))
	h, _ := highwayhash.New64(key[:]) // it fails only for a key of another length
	return h
}

// checksum returns the server's checksum of a whole file, such as an index, of the stream or Raft log with the given
// name.
func checksum(name string, content []byte) []byte {
	h := keyedHash(name)
	_, _ = h.Write(content) // writing to a hash cannot fail
	return h.Sum(nil)
}

// validBytes returns how many bytes at the start of a block file consist of valid records. The server cuts off the
// rest. stream and number identify the file, and are the key of its checksums. A compressed file is not checked,
// and counts as wholly valid.
func validBytes(stream string, number uint64, block []byte) int {
	if bytes.HasPrefix(block, []byte(compressedMagic)) {
		return len(block)
	}
	h := keyedHash(stream + "-" + strconv.FormatUint(number, 10))
	rest := block
	for len(rest) >= recordHeader {
		length := recordLength(rest)
		subjectEnd := recordHeader + int(binary.LittleEndian.Uint16(rest[20:]))
		content := subjectEnd
		end := length - checksumBytes
		if binary.LittleEndian.Uint32(rest)&headersFlag != 0 {
			content += 4
		}
		if content > end || length > min(len(rest), recordMax) {
			break
		}

		// The checksum covers the sequence, the time, the subject and the content, but no length.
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

// records yields each record in valid, the part of a block file that validBytes has verified. It yields nothing for a
// compressed file.
func records(valid []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if bytes.HasPrefix(valid, []byte(compressedMagic)) {
			return
		}
		for rest := valid; len(rest) >= recordHeader; {
			length := recordLength(rest)
			if !yield(rest[:length]) {
				return
			}
			rest = rest[length:]
		}
	}
}

func recordSequence(record []byte) uint64 { return binary.LittleEndian.Uint64(record[4:]) }

// lastSequence returns the highest sequence in the verified records of a block file, or zero if there are no records.
func lastSequence(valid []byte) (last uint64) {
	for record := range records(valid) {
		last = max(last, recordSequence(record)&^recordUnused) // a purged stream keeps its end in a tombstone
	}
	return last
}

// looksTorn reports whether an interrupted write explains the invalid record at an offset of a block file. That is so
// if the file ends inside the record, or if one of the record's disk sectors was never written.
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

	// A sector that was never written reads as zeroes.
	for from := offset; from < end; {
		sectorEnd := from - from%sectorBytes + sectorBytes
		to := min(sectorEnd, len(block))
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
	lasts        []uint64 // the last sequence of each of them
	lastChecksum []byte   // the end of the last block
}

// countsFailedWrite reports whether the index ends with a message that was never stored. held is the last sequence that
// the block files have. A message that was stored and then lost differs: the index counts its bytes in the last block,
// or places it in an earlier one.
func (index blockIndex) countsFailedWrite(held uint64) bool {
	last := len(index.blocks) - 1
	if index.last != held+1 || index.bytes[last] > 0 {
		return false
	}
	if last == 0 {
		return index.blocks[0] == 1 // a later number means that the message was purged
	}
	return index.lasts[last-1] == held
}

// decodeIndex decodes the index file in which the NATS server lists a stream's block files. ok is false if the index is
// damaged, or has another version.
func decodeIndex(stream string, file []byte) (index blockIndex, ok bool) {
	if len(file) < 2+2*checksumBytes || file[0] != indexMagic || file[1] != indexVersion {
		return index, false
	}
	end := len(file) - checksumBytes
	if !bytes.Equal(checksum(stream, file[:end]), file[end:]) {
		return index, false
	}

	// The index has the stream's totals, a list of subjects and a list of blocks. Fields that are not needed are skipped.
	r := &varints{rest: file[2:end]}
	index.last = r.nth(5) // after the number of messages, their bytes, and the first sequence and time
	r.nth(1)              // the last time
	for subjects := r.nth(1); subjects > 0 && !r.failed; subjects-- {
		r.skip(r.nth(1)) // the subject, after its length
		r.nth(3)         // its number of messages, and its first and last block
	}
	for blocks := r.nth(1); blocks > 0 && !r.failed; blocks-- {
		index.blocks = append(index.blocks, r.nth(1))
		index.bytes = append(index.bytes, r.nth(1))
		index.lasts = append(index.lasts, r.nth(3)) // after the block's first sequence and time
		deleted := r.nth(2)                         // after its last time
		r.nth(2)
		if deleted > 0 { // the set of the deleted sequences follows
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

// ReadStream calls f with the messages in the blocks of a stream's folder, from a sequence on. It skips what follows an
// invalid record in its block.
func ReadStream(folder string, from uint64, f func(sequence uint64, data []byte) error) error {
	return eachBlock(folder, func(_ string, block []byte, valid int) error { return readRecords(block[:valid], from, f) })
}

// readRecords calls f with each message in the verified records of a block file, from the sequence from on. It skips
// erased records and tombstones.
func readRecords(valid []byte, from uint64, f func(sequence uint64, data []byte) error) error {
	for record := range records(valid) {
		if sequence := recordSequence(record); sequence >= from && sequence&recordUnused == 0 {
			if err := f(sequence, recordData(record)); err != nil {
				return err
			}
		}
	}
	return nil
}
