package events

import (
	"bytes"
	"testing"
)

// sealWrites returns a message with one write of each byte in data, and its end.
func sealWrites(previous Mark, safe Position, now Instant, data ...byte) ([]byte, Mark) {
	b := NewBatchBuilder(nil)
	for _, d := range data {
		b.Append(Entry{Before: []Position{0}, Event: Written{Image: 1, Data: bytes.Repeat([]byte{d}, int(d))}})
	}
	return b.Seal(3, previous, safe, now)
}

func TestJoinedBatchIsAsIfSealedWhole(t *testing.T) {
	start := Mark{Position: At(3, 7), Chain: 99, Entries: 20, Bytes: 500}
	first, middle := sealWrites(start, 1, 10, 1, 2)
	second, _ := sealWrites(middle, 2, 20, 3)
	whole, _ := sealWrites(start, 2, 20, 1, 2, 3)
	if !bytes.Equal(JoinBatches(nil, [][]byte{first, second}), whole) || !bytes.Equal(JoinBatches(nil, [][]byte{first}), first) {
		t.Error("the joined message differs")
	}
	if !Joinable(first, second) || Joinable(second, first) || Joinable(first, second[1:]) {
		t.Error("only the second message continues the first")
	}
	other, _ := sealWrites(start, 1, 10, 2)
	if !BeginsWith(whole, first) || BeginsWith(whole, second) || BeginsWith(whole, other) || BeginsWith(first, whole) {
		t.Error("the whole message begins only with the first")
	}

	middle.Chain++
	want, _ := sealWrites(middle, 2, 20, 3)
	if Rechain(second, middle.Chain); !bytes.Equal(second, want) {
		t.Error("the message does not continue the other chain")
	}
}
