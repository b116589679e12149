package events

import (
	"bytes"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
)

// Where the values of some header fields begin in a message from [BatchBuilder.Seal].
const (
	batchChainAt = 19
	batchSafeAt  = 28
	batchCountAt = 64
)

// JoinBatches returns one message with the entries of several, in the memory of buf if that is large enough. The messages come
// from [BatchBuilder.Seal], have one tag, and continue each other. The result has the time and the safe position of the last, so
// it depends on nothing but its parts.
func JoinBatches(buf []byte, messages [][]byte) []byte {
	first, last := messages[0], messages[len(messages)-1]
	buf = append(buf[:0], first[:batchSafeAt]...)
	buf = append(buf, last[batchSafeAt:batchHeaderSize]...)
	var count uint32
	for _, m := range messages {
		count += binary.BigEndian.Uint32(m[batchCountAt:])
		buf = append(buf, m[batchHeaderSize:len(m)-chainSize]...)
	}
	binary.BigEndian.PutUint32(buf[batchCountAt:], count)
	return appendUint64(buf, xxhash.Sum64(buf))
}

// Joinable reports whether two messages from an unknown source are fit for [JoinBatches].
func Joinable(previous, next []byte) bool {
	a, errA := DecodeBatch(previous)
	b, errB := DecodeBatch(next)
	if errA != nil || errB != nil || min(len(previous), len(next)) < batchHeaderSize+chainSize {
		return false
	}
	return b.Tag == a.Tag && b.Follows(a.End)
}

// Rechain changes a message from [BatchBuilder.Seal] in place, so that it continues the chain before. That is for a message whose
// predecessors have been joined since it was sealed.
func Rechain(msg []byte, before Chain) {
	binary.BigEndian.PutUint64(msg[batchChainAt:], uint64(before))
	body := msg[:len(msg)-chainSize]
	appendUint64(body, xxhash.Sum64(body))
}

// BeginsWith reports whether a message continues the same history as the message part, and begins with all entries of that.
func BeginsWith(msg, part []byte) bool {
	if len(part) < batchHeaderSize+chainSize || len(msg) < len(part) {
		return false
	}
	entries := part[batchHeaderSize : len(part)-chainSize]
	return bytes.HasPrefix(msg, part[:batchSafeAt]) && bytes.HasPrefix(msg[batchHeaderSize:], entries)
}
