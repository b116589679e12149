package writer

import (
	"math/bits"
	"sync"
	"sync/atomic"

	"tidemark/events"
)

// Message buffers range from 4 KiB to 1 MiB, with four sizes per doubling, so that a full entry, whose data is a power
// of two, does not take twice its size.
const (
	smallestBuffer = 4 << 10
	bufferClasses  = 8*4 + 1 // a nearly full batch plus one entry stays below 1 MiB
)

// bufferSize returns the size of the buffers of a class, in bytes.
func bufferSize(class int) int {
	doublings, quarters := class/4, 4+class%4
	return (quarters * smallestBuffer / 4) << doublings
}

// bufferClass returns the smallest size class of pooled buffers that fits n bytes. The sizes begin at smallestBuffer,
// and there are four sizes for each doubling. A result of bufferClasses or more means that n is too large for the pool.
func bufferClass(n int) int {
	n = max(n, smallestBuffer)
	power := bits.Len(uint(n-1)) - 1 // of the largest power of two below n
	quarter := 1 << (power - 2)
	quarters := (n + quarter - 1) / quarter // n rounded up: 5 to 8
	doublings := power - (bits.Len(smallestBuffer) - 1)
	return 4*doublings + quarters - 4
}

// bufferPool recycles message buffers. The garbage collector frees idle ones.
type bufferPool struct {
	classes [bufferClasses]sync.Pool // of *[]byte with exactly the capacity of the class
	// expected estimates the size of the next message from the recent ones, in bytes.
	expected atomic.Int64
}

// get returns an empty buffer of the expected size, rounded up to a multiple of the entry size n: space for part of an
// entry would be useless.
func (p *bufferPool) get(n int) []byte {
	entries := (int(p.expected.Load()) + n - 1) / n
	return p.exactly(n * max(1, entries))
}

// exactly returns an empty buffer of the smallest class for n bytes.
func (p *bufferPool) exactly(n int) []byte {
	class := bufferClass(n)
	if class >= bufferClasses {
		return make([]byte, 0, n)
	}
	if b, ok := p.classes[class].Get().(*[]byte); ok {
		return *b
	}
	return make([]byte, 0, bufferSize(class))
}

// extend makes room for n more bytes in a message that is being built, if necessary by moving it to a larger buffer
// from the pool. If the builder grew the buffer itself, it would allocate a size that cannot be pooled.
func (p *bufferPool) extend(b *events.BatchBuilder, n int) {
	need := b.Size() + n
	if need <= b.Cap() {
		return
	}
	doubled := min(2*b.Size(), events.BatchBytesMax)
	larger := p.exactly(max(need, doubled))
	old := b.Move(larger)
	p.put(old)
}

// fit returns a finished message in a buffer that is not much larger than the message. If msg fills no more than three
// quarters of its buffer, and that is not of the smallest size, fit copies it to a smaller buffer and recycles the old
// one. Otherwise the messages that wait to be applied would take much more memory than the applier accounts for, and
// the largest run could exceed [applier.RunBytesMax]. fit also updates the estimate of the next message's size.
func (p *bufferPool) fit(msg []byte) []byte {
	before := p.expected.Load()
	p.expected.Store(max(int64(len(msg)), before-before/8)) // the estimate rises at once, and falls by an eighth at most
	if cap(msg) <= smallestBuffer || len(msg) > cap(msg)/4*3 {
		return msg
	}
	small := append(p.exactly(len(msg)), msg...)
	p.put(msg)
	return small
}

// put returns a buffer to the pool. It drops a buffer whose capacity lies between two classes, which would take more
// memory than its class accounts for.
func (p *bufferPool) put(b []byte) {
	class := bufferClass(cap(b))
	if class >= bufferClasses || cap(b) != bufferSize(class) {
		return
	}
	b = b[:0]
	p.classes[class].Put(&b)
}
