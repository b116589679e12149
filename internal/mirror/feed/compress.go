package feed

import (
	"fmt"
	"time"

	"github.com/klauspost/compress/zstd"

	"tidemark/events"
)

const (
	// compressMin is the smallest size of items that is worth compressing.
	compressMin = 256
	// gainMin is the fraction of the transfer time that compression must save.
	gainMin = 0.1
	// skipFrames is how many frames are sent uncompressed before compression is tried again.
	skipFrames = 64
)

// worthCompressing reports whether compression increases a link's throughput. ratio is the compressed size divided by
// the original size. speed is the compressor's throughput, and rate is the link's, both in bytes per second. A rate of
// zero means that the link's throughput is unknown; the time for compressing is then ignored.
func worthCompressing(ratio, speed, rate float64) bool {
	// cost is the time to compress and send a frame, as a fraction of the time to send it uncompressed.
	cost := ratio
	if rate > 0 {
		cost += rate / speed
	}
	return cost < 1-gainMin
}

// packer compresses frames while that raises the throughput. It is used by one goroutine.
type packer struct {
	encoder *zstd.Encoder
	out     []byte
	// ratio and speed are moving averages over the last frames. off counts the frames that are still to be sent
	// uncompressed.
	ratio, speed float64
	off          int
}

func newPacker() (*packer, error) {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(events.FeedBytesMax), zstd.WithLowerEncoderMem(true))
	return &packer{encoder: encoder}, err
}

// pack returns a frame, one NATS message to a follower, that carries items. It compresses them if that saves time on a
// link of rate bytes per second. Once compression does not pay, it is not tried for the next skipFrames frames. The
// frame shares memory with items or with the packer's buffer, so it must be sent before the next call.
func (p *packer) pack(items []byte, rate float64) events.FeedFrame {
	plain := events.FeedFrame{Items: items}
	if len(items) < compressMin {
		return plain
	}
	if p.off > 0 {
		p.off--
		return plain
	}
	began := time.Now()
	p.out = p.encoder.EncodeAll(items, p.out[:0])
	took := max(time.Since(began), time.Microsecond)
	ratio := float64(len(p.out)) / float64(len(items))
	speed := float64(len(items)) / took.Seconds()
	p.observe(ratio, speed)
	if !worthCompressing(p.ratio, p.speed, rate) {
		p.off = skipFrames
	}
	if len(p.out) >= len(items) {
		return plain
	}
	return events.FeedFrame{Size: uint32(len(items)), Items: p.out}
}

// observe adds one frame's compression ratio and compression speed to the moving averages. The first measurement sets
// them.
func (p *packer) observe(ratio, speed float64) {
	if p.speed == 0 {
		p.ratio = ratio
		p.speed = speed
		return
	}
	p.ratio += (ratio - p.ratio) / 4
	p.speed += (speed - p.speed) / 4
}

// unpacker decompresses frames. It is used by one goroutine.
type unpacker struct {
	decoder *zstd.Decoder
	out     []byte
}

func newUnpacker() (*unpacker, error) {
	decoder, err := zstd.NewReader(nil,
		zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(events.FeedBytesMax), zstd.WithDecoderLowmem(true))
	return &unpacker{decoder: decoder}, err
}

// unpack returns the items of a frame; they are valid until the next call.
func (u *unpacker) unpack(f events.FeedFrame) (items []byte, err error) {
	if f.Size == 0 {
		return f.Items, nil
	}
	if u.out, err = u.decoder.DecodeAll(f.Items, u.out[:0]); err != nil {
		return nil, fmt.Errorf("decompress a frame: %w: %w", events.ErrCorrupt, err)
	}
	if len(u.out) != int(f.Size) {
		return nil, fmt.Errorf("a frame of %d bytes has %d: %w", f.Size, len(u.out), events.ErrCorrupt)
	}
	return u.out, nil
}
